"""The tables and paths in ARCHITECTURE.md match the folders of the repository."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TEXT = (ROOT / "ARCHITECTURE.md").read_text()


def rows(head: str) -> list[list[str]]:
    lines = TEXT[TEXT.index(head) :].split("\n\n")[0].splitlines()[2:]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


PACKAGES, STAGES = rows("| package |"), rows("| package in `server/` |")


def parts(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if path.suffix == ".py" or (path / "__init__.py").exists()} - {"__init__.py"}


def named(table: list[list[str]]) -> list[str]:
    return sorted(name.rstrip("/") for row in table for name in re.findall(r"`([^`]+)`", row[0]))


def test_tables_name_each_part_of_the_package_once() -> None:
    assert named(PACKAGES) == sorted(parts(ROOT / "raftkv"))
    assert named(STAGES) == sorted(parts(ROOT / "raftkv" / "server"))


def test_the_map_stays_short() -> None:
    assert len(TEXT.encode()) <= 10_000


def test_every_row_says_what_a_folder_contains_and_when_to_change_it() -> None:
    assert all(len(row) == 3 and all(row) for row in PACKAGES + STAGES)


def test_files_and_folders_that_the_map_names_exist() -> None:
    designs = [(ROOT / page).read_text() for page in re.findall(r"docs/internals/[a-z-]+\.md", TEXT)]
    paths = re.findall(r"`((?:[a-z0-9_]+/)+(?:[a-z0-9_]+\.py)?)`", "\n".join([TEXT, *designs]))
    roots = (ROOT / "raftkv", ROOT / "raftkv/server", ROOT / "raftkv/server/state", ROOT)
    assert len(paths) > 50
    assert [path for path in paths if not any((root / path).exists() for root in roots)] == []
