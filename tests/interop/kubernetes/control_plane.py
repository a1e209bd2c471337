"""A control plane of Kubernetes without nodes: API server, controller manager and scheduler, with their data in an etcd or raftkv."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import yaml

from raftkv._runtime.clock import SystemClock
from raftkv.embed.process import Process
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.cluster.tls.secure import SecureCluster
from tests.harness.certificates import Authority

PROGRAMS = os.environ.get("RAFTKV_KUBERNETES", "")
"""The folder of kube-apiserver and its companions."""

READY_TIMEOUT_S = 60.0
POLL_S = 0.1
CLOCK = SystemClock()
TOKENS = {
    "admin": '"system:masters"',
    "system:kube-controller-manager": "",
    "system:kube-scheduler": "",
}


def storage_flags(cluster: ServerCluster) -> list[str]:
    """What an API server needs to have its data in `cluster`."""
    flags = ["--etcd-servers=" + ",".join(node.client_url for node in cluster.nodes)]
    if isinstance(cluster, SecureCluster):
        pair = cluster.client
        flags += [f"--etcd-cafile={cluster.authority.cert}", f"--etcd-certfile={pair.cert}", f"--etcd-keyfile={pair.key}"]
    return flags


class ControlPlane:
    """The processes of one control plane. As a context manager it starts them, waits until they are ready, and stops them."""

    def __init__(self, directory: Path, storage: ServerCluster, *, flags: Sequence[str] = ()) -> None:
        """`flags` are further ones of the API server."""
        directory.mkdir(parents=True)
        self.directory = directory
        self._ports = Ports()
        self._url = f"https://127.0.0.1:{self._ports.take()}"
        self._authority = Authority(directory / "pki")
        self._serving = self._authority.issue("apiserver")
        self._accounts = self._authority.issue("service-accounts")
        (directory / "tokens.csv").write_text("".join(f"{user},{user},{user},{groups}\n" for user, groups in TOKENS.items()))
        for user in TOKENS:
            self._kubeconfig(user).write_text(yaml.safe_dump(self._access(user)))
        self._flags = [*self._api_server_flags(), *flags]
        self.api_server = self._process("kube-apiserver", [*self._flags, *storage_flags(storage)])
        self.controller_manager = self._process("kube-controller-manager", self._controller_manager_flags())
        self.scheduler = self._process("kube-scheduler", self._scheduler_flags())

    @property
    def processes(self) -> tuple[Process, ...]:
        """In the order in which they start."""
        return self.api_server, self.controller_manager, self.scheduler

    def start(self) -> None:
        """Starts all processes, and waits until the API server is ready."""
        for process in self.processes:
            process.start()
        self._wait_ready()

    def move_to(self, storage: ServerCluster) -> None:
        """Starts the API server again, with its data in another cluster.

        The others end if they cannot renew their leases for ten seconds. They are started again, as a kubelet or systemd would.
        """
        self.api_server.end()
        self.api_server = self._process("kube-apiserver", [*self._flags, *storage_flags(storage)])
        self.api_server.start()
        self._wait_ready()
        for process in self.processes:
            if not process.running:
                process.start()

    def stop(self) -> None:
        """Kills all processes. What they have stored stays."""
        for process in self.processes:
            process.end()

    def kubectl(self, *arguments: str, text: str = "") -> str:
        """The output of `kubectl ARGUMENTS`, which must succeed."""
        done = self.try_kubectl(*arguments, text=text)
        assert done.returncode == 0, f"kubectl {' '.join(arguments)}: {done.stderr}"
        return done.stdout

    def try_kubectl(self, *arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
        """Runs `kubectl ARGUMENTS` with `text` as its standard input."""
        return subprocess.run(
            [*self._kubectl(), *arguments],
            input=text,
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
            cwd=self.directory,
        )

    def follow(self, *arguments: str) -> Process:
        """Starts `kubectl ARGUMENTS` in the background."""
        process = Process("kubectl", [*self._kubectl(), *arguments], log=self.directory / f"kubectl-{CLOCK.now()}.log")
        process.start()
        return process

    def apply(self, *objects: dict[str, Any], namespace: str = "default", manager: str = "") -> None:
        """Creates or changes objects. With a `manager` the server merges them, and remembers whose fields they are."""
        merging = ["--server-side", f"--field-manager={manager}"] if manager else []
        self.kubectl("apply", f"--namespace={namespace}", *merging, "-f-", text=yaml.safe_dump_all(objects))

    def get(self, *arguments: str) -> Any:
        """What `kubectl get ARGUMENTS` returns, as JSON."""
        return json.loads(self.kubectl("get", "-ojson", *arguments))

    def wait_until(self, reached: Any, what: str, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Polls a condition. Fails at once if the API server exits."""
        deadline = CLOCK.now() + timeout_s
        while not reached():
            assert CLOCK.now() < deadline, f"timed out after {timeout_s} s: {what}\n{self.logs()}"
            if self.api_server.ended_within(POLL_S):
                self.api_server.check_running()

    def logs(self, lines: int = 30) -> str:
        """The ends of all logs."""
        return "\n".join(f"--- {process.name}\n{process.log_tail(lines)}" for process in self.processes)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()
        self._ports.release()

    def _wait_ready(self) -> None:
        self.wait_until(lambda: self.try_kubectl("get", "--raw=/readyz").returncode == 0, "the API server is ready")

    def _process(self, program: str, flags: Sequence[str]) -> Process:
        return Process(program, [f"{PROGRAMS}/{program}", *flags], log=self.directory / f"{program}.log")

    def _api_server_flags(self) -> list[str]:
        return [
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self._url.rpartition(':')[2]}",
            f"--tls-cert-file={self._serving.cert}",
            f"--tls-private-key-file={self._serving.key}",
            f"--token-auth-file={self.directory / 'tokens.csv'}",
            "--authorization-mode=Node,RBAC",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self._accounts.cert}",
            f"--service-account-signing-key-file={self._accounts.key}",
        ]

    def _controller_manager_flags(self) -> list[str]:
        return [
            *self._client_flags("system:kube-controller-manager"),
            "--use-service-account-credentials",
            f"--service-account-private-key-file={self._accounts.key}",
            f"--root-ca-file={self._authority.cert}",
            "--feature-gates=StorageVersionMigrator=true,InformerResourceVersion=true",
        ]

    def _scheduler_flags(self) -> list[str]:
        return self._client_flags("system:kube-scheduler")

    def _client_flags(self, user: str) -> list[str]:
        return ["--bind-address=127.0.0.1", f"--secure-port={self._ports.take()}", f"--kubeconfig={self._kubeconfig(user)}"]

    def _kubectl(self) -> list[str]:
        return [f"{PROGRAMS}/kubectl", f"--kubeconfig={self._kubeconfig('admin')}", f"--cache-dir={self.directory / 'cache'}"]

    def _kubeconfig(self, user: str) -> Path:
        return self.directory / f"{user.rpartition(':')[2]}.conf"

    def _access(self, user: str) -> dict[str, Any]:
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "c", "cluster": {"server": self._url, "certificate-authority": str(self._authority.cert)}}],
            "users": [{"name": user, "user": {"token": user}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": user}}],
            "current-context": "c",
        }
