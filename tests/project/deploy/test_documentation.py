"""Runs the examples of the pages for operators in a shell."""

import os
import re
from pathlib import Path
from textwrap import dedent

import click
import pytest

from raftkv._cluster.health_rules import check_versions
from raftkv.testing.ports import Ports
from raftkv_cli.commands.doctor import wrapped
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import blocks, examples, page_named
from tests.project.docs.shell import Shell

ROOT = Path(__file__).parents[3]
PAGES = sorted(page.stem for page in (ROOT / "docs" / "operations").glob("*.md"))


@pytest.mark.parametrize("pages", ["backups compaction monitoring troubleshooting", "damaged-data"])
def test_examples_print_the_output_on_their_page(
    pages: str, start_cluster: StartCluster, shell_path: str, tmp_path: Path
) -> None:
    (endpoint,) = start_cluster(RaftkvCluster).endpoints
    with Ports() as ports, Shell(tmp_path, os.environ | {"PATH": shell_path, "RAFTKV_ENDPOINTS": endpoint}) as shell:
        here = {"127.0.0.1:2379": endpoint, ":42379": f":{ports.take()}", ":42380": f":{ports.take()}"}
        for page in pages.split():
            text = "".join(block.text for block in blocks(page_named(page)) if block.language == "console")
            for example in examples(re.sub("|".join(here), lambda found: here[found[0]], text)):
                shell.type(example.command, example.output)


def test_page_on_upgrades_shows_what_doctor_says_of_mixed_versions() -> None:
    (shown,) = (block.text for block in blocks(page_named("upgrades")) if block.language == "text")
    findings = list(check_versions({"a": "0.10.0", "b": "0.10.0", "c": "0.9.0"}))
    assert dedent(shown).splitlines() == [click.unstyle(line) for line in wrapped(findings, 120)]


@pytest.mark.parametrize("page", PAGES)
def test_files_and_links_on_a_page_exist(page: str) -> None:
    text = page_named(page).read_text()
    for name in set(re.findall(r"(?<![\w/])(deploy/[\w./-]*\w/?)", text)):
        assert (ROOT / name).exists(), name
    for link in re.findall(r"\]\(([\w./-]+)\)", text):
        assert (page_named(page).parent / link).exists(), link


def test_metrics_on_the_page_exist() -> None:
    text = page_named("metrics").read_text().partition("## Metrics of etcd that")[0]
    text += page_named("monitoring").read_text() + page_named("slow-requests").read_text()
    modules = (ROOT / "raftkv" / "server" / "metrics").glob("*.py")
    source = "".join(file.read_text() for file in modules)
    for name in set(re.findall(r"`((?:raftkv|etcd)_[a-z_]+)", text)) - {"raftkv_job_"}:
        assert f'"{name}"' in source, name
