"""Every block of code in README.md and docs/ is tested.

`python` and `console` blocks are run, by the tests in RUN_BY. `bash` blocks are for other machines (other hosts, certificates, torch), so only
their syntax and options are checked. `text` is no code.
"""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

import click
import pytest

from raftkv.errors import ConfigError
from raftkv_chaos.command import cli as raftkv_chaos
from raftkv_cli.root import raftkv
from raftkv_jepsen.command import cli as raftkv_jepsen
from tests.client.guides import run_program
from tests.conftest import StartCluster
from tests.harness.makefiles import MAKEFILES
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import PAGES, ROOT, blocks, examples, page_named
from tests.project.docs.shell import Shell

RUN_LANGUAGES = {"python", "console"}
LANGUAGES = {*RUN_LANGUAGES, "bash", "text"}
OWN_PROGRAMS = {"raftkv": raftkv, "raftkv-chaos": raftkv_chaos, "raftkv-jepsen": raftkv_jepsen}
OTHER_PROGRAMS = {
    "RAFTKV_NATIVE=1",
    "accelerate",
    "curl",
    "docker",
    "etcdctl",
    "export",
    "helm",
    "kill",
    "kube-apiserver",
    "kubectl",
    "ln",
    "mooncake_master",
    "pip",
    "python",
    "python3",
    "rm",
    "sbatch",
    "scancel",
    "scontrol",
    "source",
    "srun",
    "torchrun",
    "touch",
    "traefik",
}
RUN_HERE = ("export-and-import", "histories", "inspecting-keys", "simulator", "slow-requests")
RUN_BY = {
    "README": "project/docs/test_tutorial.py",
    "users": "server/state/auth/test_guide.py",
    "rotate-password": "client/test_password_file.py",
    "who-changed-a-key": "server/node/test_audit.py",
    "quotas": "server/state/quotas/test_quotas_served.py",
    "software": "interop/software/test_leader_kills.py",
    "cli": "cli/test_documentation.py",
    "client": "client/test_guide.py",
    "gateway": "server/gateway/test_documentation.py",
    **dict.fromkeys(
        ("backups", "compaction", "damaged-data", "monitoring", "troubleshooting"), "project/deploy/test_documentation.py"
    ),
    "jax": "jax/test_processes.py",
    "job-api": "server/state/jobs/test_rendezvous_guide.py",
    "kube-apiserver": "interop/kubernetes/test_documentation.py",
    **dict.fromkeys(("leader-election", "leases", "locks", "periodic-jobs", "watches"), "client/test_recipe_guides.py"),
    "task-scheduler": "client/test_recipe_guides.py",
    "embed-in-a-program": "embed/test_member.py",
    "linearizability": "jepsen/test_guide.py",
    "production": "project/deploy/test_production.py",
    "recipes": "client/test_recipe_guides.py",
    "rehearse": "frameworks/test_rehearse.py",
    **dict.fromkeys(("launchers", "schedulers", "torchrun"), "torch/test_guides.py"),
    "survivors": "torch/test_survivors.py",
    "testing": "testing/test_cluster.py",
    "torchft": "torchft/test_guide.py",
    "tutorial": "project/docs/test_tutorial.py",
    **dict.fromkeys(("custom-loop", "frameworks", "lightning", "checkpoints"), "frameworks/test_guide_fragments.py"),
    **dict.fromkeys(RUN_HERE, "project/docs/test_blocks.py"),
}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_each_block_that_runs_has_a_test_that_runs_it(page: Path) -> None:
    languages = {block.language for block in blocks(page)}
    assert languages <= LANGUAGES
    assert page.read_text().count("```") == 2 * len(blocks(page)), "a fence is left open"
    if languages & RUN_LANGUAGES:
        assert page.stem in (ROOT / "tests" / RUN_BY[page.stem]).read_text()


@pytest.mark.parametrize("name", RUN_HERE)
def test_blocks_of_pages_without_a_test_of_their_own(
    name: str, start_cluster: StartCluster, shell_path: str, tmp_path: Path
) -> None:
    page = page_named(name)
    text = page.read_text()
    endpoint = start_cluster(RaftkvCluster, size=3).endpoints[0] if "raftkv " in text or "Client(" in text else ""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    with Shell(tmp_path, os.environ | {"PATH": shell_path, "RAFTKV_ENDPOINTS": endpoint}) as shell:
        for block in blocks(page):
            if block.language == "python":
                run_program(block.text.replace("127.0.0.1:2379", endpoint), name=str(page))
            elif block.language == "console":
                for example in examples(block.text):
                    shell.type(example.command, example.output)


def _commands(page: Path) -> Iterator[list[str]]:
    for block in blocks(page):
        if block.language == "bash":
            checked = subprocess.run(["bash", "-n"], input=block.text, text=True, capture_output=True, check=False)
            assert (checked.returncode, checked.stderr) == (0, ""), block.text
            for line in block.text.replace("\\\n", " ").splitlines():
                words = list(takewhile(lambda word: word not in {">", "|"}, shlex.split(line, comments=True)))
                if words:
                    yield words


def _parse(command: click.Command, words: list[str], parent: click.Context | None = None) -> None:
    """Parses a command line with all its options, without running the command."""
    try:
        context = command.make_context(command.name, words, parent=parent)
    except (click.BadParameter, ConfigError) as error:
        if not re.search("does not exist|No such file", str(error)):  # files of the reader do not exist here
            raise
        return
    if isinstance(command, click.Group):
        _, subcommand, rest = command.resolve_command(context, [*context._protected_args, *context.args])
        assert subcommand is not None
        _parse(subcommand, rest, context)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_commands_for_other_machines_have_valid_options(page: Path) -> None:
    for words in _commands(page):
        if words[0] in OWN_PROGRAMS:
            _parse(OWN_PROGRAMS[words[0]], words[1:])
        elif words[0] == "make":
            assert f"\n{words[1]}: " in MAKEFILES, words
        else:
            assert words[0] in OTHER_PROGRAMS, words
