"""docs/operations/troubleshooting.md has the error texts of the source."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs" / "operations/troubleshooting.md"
ROW = re.compile(r"^\| `([^`]+)` \| [^|]+ \| [^|]+ \|$")


def test_every_error_in_the_tables_is_one_that_the_source_can_print() -> None:
    files = [path.read_text() for folder in ("raftkv", "cli") for path in (ROOT / folder).rglob("*.py")]
    source = re.sub(r'"\s*\n\s*f?"', "", "\n".join(files))  # a text that goes over several lines
    rows = [line for line in PAGE.read_text().partition("## Error messages")[2].splitlines() if line.startswith("| `")]
    for row in rows:
        match = ROW.match(row)
        assert match is not None, row
        for part in match[1].split("..."):
            assert part in source, f"{part!r} of {match[1]!r} is in no error"
    assert len(rows) > 40
    (warning,) = re.findall(r"a warning that ends:\n\n```text\n(.*)", PAGE.read_text())
    assert warning in source
