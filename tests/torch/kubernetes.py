"""A cluster like that of deploy/kubernetes: TLS, a login, and the user `trainer` of docs/training/kubernetes.md."""

import shutil
import subprocess
import sys

from raftkv.client import BlockingClient, TLSConfig
from tests.cluster.tls.secure import SecureCluster
from tests.harness.certificates import Authority
from tests.torch.recipes import recipe, words


class TrainersCluster(SecureCluster):
    def __init__(self, folder):
        super().__init__(folder / "members", Authority(folder / "pki"))
        self.root = self.authority.issue("root", hosts=())
        self.secrets = folder / "secrets"

    def add_trainer(self):
        (secret := self.secrets / "raftkv-trainer").mkdir(parents=True)
        files = (self.authority.cert, *self.authority.issue("trainer", hosts=()))
        for file, key in zip(files, ("ca.crt", "tls.crt", "tls.key"), strict=True):
            shutil.copyfile(file, secret / key)
        guide = recipe("kubernetes", "create secret", "").splitlines()
        commands = [line.partition(" -- raftkv ")[2] for line in guide if line.startswith("kubectl exec")]
        flags = [
            f"--endpoints={self.endpoints[0]}",
            f"--cacert={self.authority.cert}",
            f"--cert={self.root.cert}",
            f"--key={self.root.key}",
        ]
        for command in ["user add root:secret", "auth enable", *commands]:
            subprocess.run([sys.executable, "-m", "raftkv_cli", *flags, *words(command)], check=True)

    def root_client(self):
        tls = TLSConfig(ca_file=self.authority.cert, cert_file=self.root.cert, key_file=self.root.key)
        return BlockingClient(self.endpoints, timeout=20, tls=tls)

    def mounted(self, pod, path):
        """Where a path in a pod's container is on this machine, if it is in a Secret."""
        secrets = {each["name"]: each["secret"]["secretName"] for each in pod["volumes"] if "secret" in each}
        for mount in pod["containers"][0]["volumeMounts"]:
            if mount["name"] in secrets:
                path = path.replace(mount["mountPath"], str(self.secrets / secrets[mount["name"]]))
        return path
