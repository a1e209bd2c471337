"""Reads and replaces a marked section of a document."""

from pathlib import Path

TRAINING_RESULTS = Path(__file__).parent / "results/training.md"
"""The output of the training benchmarks. Copy changed main rows to docs/reference/training-benchmarks.md and README.md by hand."""


def read_section(document: Path, name: str) -> str:
    """Returns the text between `<!-- NAME -->` and `<!-- end of NAME -->`. Raises ValueError if a marker is missing."""
    return _split(document, name)[1].strip()


def write_section(document: Path, name: str, text: str) -> None:
    """Replaces that text."""
    before, _, after = _split(document, name)
    document.write_text(f"{before}\n{text.strip()}\n\n{after}")


def _split(document: Path, name: str) -> tuple[str, str, str]:
    begin, end = f"<!-- {name} -->\n", f"<!-- end of {name} -->"
    before, found_begin, rest = document.read_text().partition(begin)
    text, found_end, after = rest.partition(end)
    if not found_begin or not found_end:
        raise ValueError(f"{document} lacks the markers of {name}: {begin.strip()} ... {end}")
    return before + begin, text, end + after
