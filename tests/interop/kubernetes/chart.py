"""Renders the Helm chart, and runs its pods."""

import shutil
import subprocess
import sys

import pytest

from tests.interop.kubernetes.control_plane import PROGRAMS
from tests.project.deploy.isolation import ISOLATED
from tests.project.deploy.manifests import DEPLOY

CHART = DEPLOY / "helm" / "raftkv"
SECURE = "--set=tls.secretName=certificates,auth.rootPasswordSecretName=root"
INSECURE = "--set=insecure=true"
RESTORE = "--set=replicas=1,restore.snapshot=chosen.snapshot"


def helm(*arguments):
    return subprocess.run([f"{PROGRAMS}/helm", *arguments], capture_output=True, text=True, check=False, timeout=100)


def run_pods(folder, scenario):
    """Returns the output of a scenario of pods.py."""
    if not shutil.which("ip"):
        pytest.skip("needs iproute2")
    if subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("this machine lacks root's privileges or namespaces")
    with (folder / "output").open("w") as output:
        command = [*ISOLATED, sys.executable, "-m", "tests.interop.kubernetes.pods", folder, scenario]
        code = subprocess.call(command, cwd=DEPLOY.parent, stdout=output, stderr=output, timeout=240)
    printed = (folder / "output").read_text()
    assert code == 0, printed
    return printed
