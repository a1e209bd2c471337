"""An endpoint in a child process, for a program that is itself TCPStore's client.

An endpoint in a thread would need the interpreter's lock to respond, and NCCL's monitor has to work when that lock is stuck.

The child ends when its last client has disconnected and the writes are committed, or LINGER_S after its parent at the latest.
"""

import asyncio
import json
import math
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from dataclasses import asdict

from raftkv.client import Client
from raftkv.client.environment import Access, access_from, wait_until_reached
from raftkv.errors import RaftKVError
from raftkv.tcpstore.endpoint import serve
from raftkv.tcpstore.keyspace import Namespace

LINGER_S = 10.0
"""After the end of the parent: the time to commit its last writes, which have no response."""


class EndpointProcess:
    """Starts the child, and waits until it listens.

    Raises RaftKVError with the reason if the cluster does not respond within `timeout_s`, or rejects the client.
    """

    def __init__(self, access: Access, namespace: Namespace, timeout_s: float) -> None:
        variables = os.environ | access.environment() | {"PYTHONPATH": os.pathsep.join(sys.path)}
        self._process = subprocess.Popen(  # noqa: S603  # this module
            [sys.executable, "-P", "-m", __name__, json.dumps(asdict(namespace)), str(timeout_s)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=variables,
            start_new_session=True,
        )
        assert self._process.stdout is not None
        threading.Thread(target=self._reap, name="raftkv endpoint", daemon=True).start()
        with self._process.stdout as output:
            answer = json.loads(output.readline() or '{"error": "the process of the store\'s endpoint has ended"}')
        if "error" in answer:
            raise RaftKVError(answer["error"])
        self.host: str = answer["host"]
        self.port: int = answer["port"]

    def close(self) -> None:
        """Ends the child, as the end of this process would. Idempotent."""
        assert self._process.stdin is not None
        self._process.stdin.close()

    def _reap(self) -> None:
        self._process.wait()
        self.close()


async def _serve(namespace: Namespace, timeout_s: float, answers: int) -> None:
    def answer(**fields: object) -> None:
        with suppress(BrokenPipeError):
            os.write(answers, json.dumps(fields).encode() + b"\n")

    access = access_from()
    try:
        async with Client(**access.arguments(), timeout=math.inf) as client:
            await wait_until_reached(client, timeout=timeout_s)
            async with serve(client, namespace) as endpoint:
                answer(host=endpoint.host, port=endpoint.port)
                await endpoint.deserted.wait()
    except* RaftKVError as errors:
        answer(error=str(errors.exceptions[0]))


def _end_after_parent() -> None:
    os.read(sys.stdin.fileno(), 1)
    threading.Event().wait(LINGER_S)
    os._exit(0)


def main() -> None:
    """Runs in the child."""
    # A scheduler may signal every process of the job, and the workers need their store while they save.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    answers = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # for the log
    threading.Thread(target=_end_after_parent, daemon=True).start()
    asyncio.run(_serve(Namespace(**json.loads(sys.argv[1])), float(sys.argv[2]), answers))


if __name__ == "__main__":
    main()
