"""The guides to elections and recipes, and the example programs, at real servers."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.client import programs
from tests.client.guides import EXAMPLE, assert_shown, check_output, cluster, output_of  # noqa: F401 - a fixture
from tests.client.targets import at_raftkv
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import Example, blocks, examples, page_named
from tests.project.docs.shell import Shell

pytestmark = [pytest.mark.builtin_transport, pytest.mark.slow]

EXAMPLES = Path(__file__).parents[2] / "examples"
SAVED = re.compile(
    r"[Ss]ave (?:this|the following program) as\s`(\w+\.py)`[^`]*(?:`[^`]+`[^`]*)?```python\n(.*?)^```",
    re.MULTILINE | re.DOTALL,
)
ALL_MEMBERS = "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379"
SERVE = """
import sys; sys.path.insert(0, "")  # as uvicorn does, also under PYTHONSAFEPATH
import asyncio, app

async def main():
    async with app.app.router.lifespan_context(app.app):
        await asyncio.Event().wait()

asyncio.run(main())
"""


def read(name: str, endpoint: str, folder: Path) -> str:
    """Returns the page for this cluster, and writes the programs that its reader saves into the folder."""
    text = page_named(name).read_text().replace(ALL_MEMBERS, endpoint).replace("127.0.0.1:2379", endpoint)
    for file, code in SAVED.findall(text):
        (folder / file).write_text(code)
    return text


def commands(name: str) -> list[Example]:
    return [example for block in blocks(page_named(name)) if block.language == "console" for example in examples(block.text)]


def first_shown(name: str, beginning: str) -> str:
    """The first line of the first `text` block with this beginning."""
    texts = (block.text for block in blocks(page_named(name)) if block.language == "text")
    return next(text for text in texts if text.startswith(beginning)).splitlines(keepends=True)[0]


@contextmanager
def running(folder: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen([sys.executable, "-u", *arguments], cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def test_examples_of_the_guide_work(endpoint: str) -> None:
    check_output(page_named("recipes"), endpoint)


@at_raftkv
@pytest.mark.parametrize("name", ["leader-election", "leases", "locks", "periodic-jobs", "task-scheduler", "watches"])
def test_each_example_runs_when_pasted_into_a_file(name: str, endpoint: str, tmp_path: Path) -> None:
    """The tests below run the programs that a page names, which do not end by themselves."""
    text = read(name, endpoint, tmp_path)
    saved = [code for _, code in SAVED.findall(text)]
    pasted = [example for example in EXAMPLE.finditer(text) if example[1] not in saved]
    assert pasted
    for example in pasted:
        command = [sys.executable, "-u", "-W", "error", "-c", example[1]]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=90, check=False)
        assert_shown(output_of(example), done.stdout)
        assert done.returncode == 0


@at_raftkv
@pytest.mark.parametrize("name", ["locks", "watches"])
def test_commands_print_what_the_page_shows(name: str, endpoint: str, shell_path: str, tmp_path: Path) -> None:
    read(name, endpoint, tmp_path)
    assert commands(name)
    with Shell(tmp_path, os.environ | {"PATH": shell_path, "RAFTKV_ENDPOINTS": endpoint}) as shell:
        try:
            for command, output in commands(name):
                shell.type(command, output)
        finally:
            shell.type("kill -CONT $(jobs -p)", "...")  # a stopped job would not end with the shell


def test_the_election_is_that_of_the_readme() -> None:
    ours, readme = (EXAMPLE.findall(page_named(name).read_text())[0] for name in ("leader-election", "README"))
    assert ours == readme


@at_raftkv
def test_the_election_is_described_handed_over_and_survives_a_kill(endpoint: str, shell_path: str, tmp_path: Path) -> None:
    def words(text: str) -> list[str]:
        return re.sub(r"\d+", "0", re.sub(r"\S+ scheduler.py", "scheduler.py", text)).split()

    read("leader-election", endpoint, tmp_path)
    leading = first_shown("leader-election", "leading")
    environment = os.environ | {"PATH": shell_path, "RAFTKV_ENDPOINTS": endpoint}
    with BlockingClient(endpoint, timeout=30.0) as client, running(tmp_path, "scheduler.py") as first:
        first_term = first.stdout.readline()
        assert_shown(leading, first_term)
        with running(tmp_path, "scheduler.py") as second:
            while [bool(each.pid) for each in client.election("scheduler").contenders()] != [True, True]:
                assert second.poll() is None
                time.sleep(0.1)
            for command, output in commands("leader-election"):
                printed = subprocess.check_output(["bash", "-c", command], env=environment, text=True)
                assert words(printed) == words(output)
            assert_shown(leading, second.stdout.readline())
        assert_shown(leading, next(line for line in first.stdout if line != first_term))


@at_raftkv
def test_the_lifespan_of_the_web_application_runs_its_job(endpoint: str, tmp_path: Path) -> None:
    read("periodic-jobs", endpoint, tmp_path)
    with running(tmp_path, "-c", SERVE) as worker:
        assert_shown(first_shown("periodic-jobs", "process"), worker.stdout.readline())


@at_raftkv
@pytest.mark.parametrize(
    "program", ["app.py", EXAMPLES / "web_app.py", EXAMPLES / "applications/fastapi_app.py"], ids=["guide", "web", "workers"]
)
def test_a_web_application_starts_again_as_for_a_second_test_client(endpoint: str, tmp_path: Path, program: str | Path) -> None:
    read("periodic-jobs", endpoint, tmp_path)
    programs.run(f"""
        import asyncio, logging, os, runpy

        logging.disable()
        os.environ["RAFTKV_ENDPOINTS"] = {endpoint!r}
        app = runpy.run_path({str(tmp_path / program)!r})["app"]

        async def serve():
            async with app.router.lifespan_context(app):
                pass

        asyncio.run(serve())
        asyncio.run(serve())
    """)


def start(example: str, *arguments: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-W", "error", str(EXAMPLES / example), *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def output_lines(process: subprocess.Popen[str]) -> list[str]:
    out, error = process.communicate(timeout=60)
    assert (process.returncode, error) == (0, "")
    return out.splitlines()


def test_leaders_follow_each_other_and_lose_no_step(start_cluster: StartCluster) -> None:
    endpoint = start_cluster(RaftkvCluster).endpoints[0]
    with start("leader_worker.py", endpoint, "first", "1000000") as first:
        assert first.stdout is not None
        while first.stdout.readline() != "first: step 3\n":
            assert first.poll() is None
        first.kill()
        first.wait()
    with BlockingClient(endpoint, timeout=30.0) as client:
        last = int(client.get("example-step").value) + 17
    lines = output_lines(start("leader_worker_blocking.py", endpoint, "second", str(last)))
    assert lines[0].startswith("second: leads")
    steps = [int(line.rpartition(" ")[2]) for line in lines[1:]]
    assert steps == list(range(steps[0], last + 1))
    assert 4 <= steps[0] <= last


@at_raftkv
def test_after_the_loss_of_a_lock_writes_fail(endpoint: str) -> None:
    assert output_lines(start("fenced_writer.py", endpoint)) == [
        "first holds: True",
        "second holds: True",
        "first writes late: False",
    ]


@at_raftkv
def test_workers_do_each_job_once(endpoint: str) -> None:
    jobs = [f"job-{number}" for number in range(10)]
    assert output_lines(start("job_worker.py", endpoint, "put", *jobs)) == []
    lines = []
    while len(lines) < len(jobs):  # a worker ends when it has waited for a job for a second, which the node may take to respond
        workers = [start("job_worker.py", endpoint, "work") for _ in range(2)]
        lines += [line for worker in workers for line in output_lines(worker)]
    assert sorted(lines) == [f"{job} -> {job.upper()}" for job in jobs]
