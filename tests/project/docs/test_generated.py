"""The generated tables in the documentation are up to date."""

import importlib.util
from pathlib import Path

import pytest

PATH = Path(__file__).parents[3] / "docs" / "generate.py"
SPEC = importlib.util.spec_from_file_location("docs_generate", PATH)
GENERATE = importlib.util.module_from_spec(SPEC)
SPEC.loader.exec_module(GENERATE)


@pytest.mark.parametrize("page", GENERATE.TABLES)
def test_the_generated_table_of_a_page_is_up_to_date(page: str) -> None:
    assert (PATH.parent / page).read_text() == GENERATE.written(page), "run `python docs/generate.py`"
