"""Runs the examples of the pages for operators in a shell."""

import doctest
import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from raftkv_cli.root import raftkv
from tests.cli.test_documentation import SET_ENDPOINTS, examples
from tests.conftest import StartCluster
from tests.docs.pages import page_named
from tests.harness.raftkv import RaftkvCluster

ROOT = Path(__file__).parents[2]
PAGES = ("monitoring", "troubleshooting", "replacing-etcd", "deployment", "production")
COMPARE = doctest.OutputChecker().check_output


@pytest.mark.parametrize("page", ["troubleshooting"])
def test_examples_print_the_output_on_the_page(page: str, start_cluster: StartCluster, shell_path: str) -> None:
    cluster = start_cluster(RaftkvCluster)
    environment = {**os.environ, "PATH": shell_path, "RAFTKV_ENDPOINTS": cluster.endpoints[0]}
    for example in examples(page_named(page).read_text()):
        if example.command == SET_ENDPOINTS:
            continue
        done = subprocess.run(
            ["bash", "-c", example.command],
            env=environment,
            cwd=ROOT,
            text=True,
            check=False,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        assert COMPARE(example.output, done.stdout, doctest.ELLIPSIS), f"$ {example.command}\n{done.stdout}"


@pytest.mark.parametrize("page", PAGES)
def test_commands_on_a_page_have_valid_options(page: str) -> None:
    text = page_named(page).read_text()
    for block in re.findall(r"^ *```bash\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE):
        for line in block.replace("\\\n", "").splitlines():
            words = shlex.split(line)
            if words and words[0] == "raftkv":
                context = raftkv.make_context("raftkv", words[1:])
                name, command, rest = raftkv.resolve_command(context, [*context._protected_args, *context.args])
                assert command is not None, name
                command.make_context(name, rest, parent=context)


@pytest.mark.parametrize("page", PAGES)
def test_files_and_links_on_a_page_exist(page: str) -> None:
    text = page_named(page).read_text()
    for name in set(re.findall(r"(?<![\w/])(deploy/[\w./-]*\w/?)", text)):
        assert (ROOT / name).exists(), name
    for link in re.findall(r"\]\(([\w./-]+)\)", text):
        assert (page_named(page).parent / link).exists(), link


def test_metrics_on_the_page_exist() -> None:
    text = (ROOT / "docs" / "operations/monitoring.md").read_text().partition("## Metrics of etcd that")[0]
    modules = (ROOT / "raftkv" / "server" / "metrics").glob("*.py")
    source = "".join(file.read_text() for file in modules)
    for name in set(re.findall(r"`((?:raftkv|etcd)_[a-z_]+)", text)) - {"raftkv_job_"}:
        assert f'"{name}"' in source, name
