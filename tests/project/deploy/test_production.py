"""Runs the commands of docs/operations/production.md as they stand, on the machines of machines.py."""

import doctest
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.etcd_clients.programs import ETCDCTL_3_4
from tests.project.deploy import machines
from tests.project.deploy.isolation import ISOLATED
from tests.project.docs.pages import ROOT, blocks, examples

END = "end-of-command\n"


@pytest.mark.exhaustive
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_page_leads_from_empty_machines_to_an_upgraded_cluster(tmp_path):
    if not shutil.which("ip"):
        pytest.skip("needs iproute2")
    if subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("this machine lacks root's privileges or namespaces")
    steps = [example for block in blocks(ROOT / "docs" / "operations/production.md") for example in examples(block.text)]
    script = f"umask 022\n{sys.executable} {machines.__file__} {tmp_path} create\n"
    script += "".join(f"{step.command}\ntest $? = 0\necho {END}" for step in steps)
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    path = f"{tmp_path}/bin:{Path(sys.executable).parent}:{ETCDCTL_3_4.parent}:{os.environ['PATH']}"
    environment = {"PATH": path, "HOME": str(tmp_path), "RAFTKV_DIAL_TIMEOUT": "15s", "RAFTKV_COMMAND_TIMEOUT": "20s"}
    output = tmp_path / "output"
    try:
        with output.open("w") as file:
            command = [*ISOLATED, "bash", "-ec", script]
            code = subprocess.call(command, cwd=tmp_path, env=environment, stdout=file, stderr=file, timeout=400)
    finally:
        sys.stdout.writelines(file.read_text() for file in (*tmp_path.glob("*/var/log/journal"), output))
    assert code == 0
    for step, printed in zip(steps, output.read_text().split(END)[:-1], strict=True):
        assert doctest.OutputChecker().check_output(step.output, printed, doctest.ELLIPSIS), step.command
    private = [*tmp_path.glob("*/var/*/raftkv"), *tmp_path.glob("*/var/*/raftkv/*"), *tmp_path.glob("*/etc/raftkv/*.key.pem")]
    assert len([file for file in private if file.suffix == ".snapshot"]) == 4
    assert [file for file in private if file.stat().st_mode & 0o007] == []
