"""The examples of the API of jobs."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.client.guides import DOCS, run
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import blocks, page_named

pytestmark = pytest.mark.slow


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[str]:
    with RaftkvCluster(tmp_path, size=3) as cluster:
        yield cluster.endpoints[0]


def test_examples_of_the_guides_work(endpoint: str) -> None:
    run(DOCS / "reference/job-api.md", endpoint)


def test_the_first_program_runs_when_pasted_into_a_file(endpoint, tmp_path):
    program = tmp_path / "first.py"
    program.write_text(blocks(page_named("job-api"))[0].text.replace("127.0.0.1:2379", endpoint))
    done = subprocess.run([sys.executable, program], capture_output=True, text=True, check=True)
    assert (done.stdout.splitlines()[-1], done.stderr) == ("finished: export the model", "")
