"""The table of docs/reference/guarantees-and-limits.md agrees with every error."""

import re
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.server.rpc.method import CODE_NAMES

PAGE = Path(__file__).parents[2] / "docs" / "reference/guarantees-and-limits.md"


def test_the_first_row_that_matches_an_error_has_its_meaning():
    rows = re.findall(r"^\| (.*) \| `(True|False|None)` \|", PAGE.read_text(), re.MULTILINE)
    kinds = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.RequestError)]
    statuses = [errors.error_of_status(code, "unknown text") for code in errors.Code if code]
    for error in [*statuses, *[kind.__new__(kind) for kind in kinds]]:
        names = {CODE_NAMES[error.code], *[kind.__name__ for kind in type(error).__mro__]}
        documented = [meaning for cell, meaning in rows if names & set(cell.split("`"))]
        assert documented[:1] == [str(error.executed)], names


@pytest.mark.parametrize("name", ["revision", "succeeded"])
def test_an_outcome_that_the_server_has_not_reported_is_not_guessed(name):
    error = errors.error_of_status(errors.Code.FAILED_PRECONDITION, errors.AnswerNotKeptError.text)
    with pytest.raises(errors.OutcomeUnknownError):
        getattr(error, name)
