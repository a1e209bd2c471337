"""Runs the commands of docs/operations/kube-apiserver.md, on free ports."""

import os

import pytest

from raftkv.testing.ports import Ports
from tests.interop.kubernetes.control_plane import PROGRAMS
from tests.project.docs.pages import ROOT, blocks, examples
from tests.project.docs.shell import Shell

pytestmark = pytest.mark.exhaustive


def test_the_examples_of_kubernetes_print_what_the_page_says(tmp_path, shell_path):
    (walk,) = (block.text for block in blocks(ROOT / "docs" / "operations/kube-apiserver.md") if block.language == "console")
    with Ports() as ports, Shell(tmp_path, os.environ | {"PATH": f"{PROGRAMS}:{shell_path}"}) as shell:
        first, secure = ports.take_row(6), ports.take()
        walk = walk.replace("raftkv dev", f"raftkv dev --base-port={first}")
        walk = walk.replace("--bind-address", f"--secure-port={secure} --bind-address").replace(":6443", f":{secure}")
        for node, usual in enumerate(("2379", "22379", "32379")):
            walk = walk.replace(f"127.0.0.1:{usual}", f"127.0.0.1:{first + 2 * node}")
        shell.type("shopt -s expand_aliases")
        shell.type(f"export RAFTKV_ENDPOINTS=127.0.0.1:{first}")
        for example in examples(walk):
            shell.type(example.command, example.output)
