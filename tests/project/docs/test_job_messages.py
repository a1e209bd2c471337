"""The messages and fields that the pages on training quote are those of the source."""

import re

import pytest

from tests.project.docs.pages import ROOT, blocks, page_named

PAGE = page_named("troubleshooting-jobs")
OF_NAMES = ("Job:", "rank 2 on", "raftkv: note:")
"""Outputs that are composed of many parts. tests/torch/test_guides.py compares those of the tutorial with a running job."""


@pytest.fixture(scope="module")
def source():
    files = [path.read_text() for folder in ("raftkv", "cli") for path in (ROOT / folder).rglob("*.py")]
    return re.sub(r'"\s*\n\s*f?"', "", "\n".join(files))  # a text that goes over several lines


def test_every_quoted_message_is_one_that_the_source_can_print(source):
    texts = [block.text for block in blocks(PAGE) if block.language == "text" and not block.text.startswith(OF_NAMES)]
    rows = re.findall(r"(?m)^\| `([^`]+)` \|", PAGE.read_text().partition("## Error messages")[2])
    messages = [*"".join(texts).splitlines(), *rows]
    parts = [part.strip() for message in messages for part in re.split(r"\.\.\.|: ", message)]
    assert len(messages) >= 15
    assert [part for part in parts if part not in source] == []


@pytest.mark.parametrize("name", ["custom-loop", "frameworks", "lightning", "restart-faster", "slurm", "survivors"])
def test_the_log_lines_in_the_guides_have_the_words_of_the_source(name, source):
    lines = re.findall(r"(?m)^raftkv: (.*)", page_named(name).read_text())
    phrases = [phrase for line in lines for phrase in re.findall(r"[a-z]+(?: [a-z]+)+", line.replace("after step", "after"))]
    assert phrases
    assert [phrase for phrase in phrases if phrase not in source] == []


def test_the_page_shows_and_explains_only_fields_that_job_show_has():
    shown = next(block.text for block in blocks(PAGE) if block.text.startswith("Job:"))
    explained = "".join(re.findall(r"(?m)^\| (`[A-Z].*?) \|", PAGE.read_text()))
    fields = {*re.findall(r"(?m)^([\w ]+):", shown), *re.findall(r"`([\w ]+)`", explained)}
    formats = (ROOT / "cli/raftkv_cli/formats/job.py").read_text()
    assert {"LostTo", "BetweenFailures", "Diagnosis"} <= fields
    assert [field for field in sorted(fields) if f'"{field}"' not in formats] == []
