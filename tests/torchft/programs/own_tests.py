"""Runs torchft's own lighthouse tests with a cluster in the lighthouse's place.

python own_tests.py ENDPOINT COMMAND..., where COMMAND starts raftkv's command line
"""

import subprocess
import sys
import unittest
from itertools import count

from torchft import lighthouse_test

ENDPOINT, *COMMAND = sys.argv[1:]
NUMBERS = count(1)


class Lighthouse:
    """A job of the cluster, with the methods and defaults of torchft's LighthouseServer."""

    def __init__(self, bind: str, min_replicas: int, join_timeout_ms: int = 100, heartbeat_timeout_ms: int = 5000) -> None:
        del bind
        self._job = f"job{next(NUMBERS)}"
        flags = [
            f"--min-replicas={min_replicas}",
            f"--join-timeout-ms={join_timeout_ms}",
            f"--heartbeat-timeout-ms={heartbeat_timeout_ms}",
        ]
        subprocess.run([*COMMAND, "--endpoints", ENDPOINT, "lighthouse", "set", self._job, *flags], check=True)

    def address(self) -> str:
        return f"http://{self._job}@{ENDPOINT}"

    def shutdown(self) -> None:
        """The cluster serves other jobs."""


if __name__ == "__main__":
    lighthouse_test.LighthouseServer = Lighthouse
    unittest.main(lighthouse_test, argv=sys.argv[:1], verbosity=2)
