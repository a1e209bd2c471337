"""The guide to testing one's own system, followed from top to bottom."""

import os

import pytest

from tests.project.docs.pages import blocks, examples, page_named
from tests.project.docs.shell import Shell


@pytest.mark.slow
def test_the_guide_finds_the_race_and_passes_after_the_fix(tmp_path, shell_path):
    guide = blocks(page_named("linearizability"))
    program, fix, model, crash = (block.text for block in guide if block.language == "python")
    sessions = [block.text for block in guide if block.language == "console"]
    assert len(program.splitlines()) <= 40
    fixed = program.replace("    cache[key] = value\n", f"    {fix}")
    with Shell(tmp_path, os.environ | {"PATH": shell_path}) as shell:
        programs = [("race", program), ("race", fixed), ("maximum", model), ("crash", crash)]
        for (name, text), session in zip(programs, sessions, strict=True):
            (tmp_path / f"{name}.py").write_text(text)
            for example in examples(session):
                shell.type(example.command, example.output)
