"""The diagram, the table and the paths in ARCHITECTURE.md match the folders of the repository."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TEXT = (ROOT / "ARCHITECTURE.md").read_text()


def rows(head: str) -> list[list[str]]:
    lines = TEXT[TEXT.index(head) :].split("\n\n")[0].splitlines()[2:]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


PACKAGES = rows("| package |")


def parts(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if path.suffix == ".py" or (path / "__init__.py").exists()} - {"__init__.py"}


def named(table: list[list[str]]) -> list[str]:
    return sorted(name.rstrip("/") for row in table for name in re.findall(r"`([^`]+)`", row[0]))


def test_the_table_names_each_part_of_the_package_once() -> None:
    assert named(PACKAGES) == sorted(parts(ROOT / "raftkv"))


def test_the_diagram_shows_the_layers_of_the_import_contracts() -> None:
    lines = TEXT.split("```")[1].replace(".py", "   ").splitlines()[3:]
    stages, purposes = lines[0].index("node"), lines[0].index("the process")
    left = [set(line[:stages].split()) for line in lines]
    right = [set(line[stages:purposes].split()) for line in lines[:-1]] + [set(lines[-1].split())]
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    for drawn, contract in zip((left, right), contracts, strict=False):
        assert list(filter(None, drawn)) == [set(re.findall(r"\w+", layer)) for layer in contract["layers"]]


def test_the_map_stays_short() -> None:
    assert len(TEXT.encode()) <= 10_000


def test_every_row_names_files_to_start_at() -> None:
    for packages, _, starts in PACKAGES:
        folder = ROOT / "raftkv" / re.findall(r"`([^`]+)`", packages)[0]
        assert all((folder / name).exists() or (ROOT / name).exists() for name in re.findall(r"`([^`]+)`", starts)), starts


def test_files_and_folders_that_the_map_names_exist() -> None:
    designs = [(ROOT / page).read_text() for page in re.findall(r"docs/internals/[a-z-]+\.md", TEXT)]
    paths = re.findall(r"`((?:[a-z0-9_]+/)+(?:[a-z0-9_]+\.py)?)`", "\n".join([re.sub(r"(?m)^\|.*", "", TEXT), *designs]))
    roots = (ROOT / "raftkv", ROOT / "raftkv/server", ROOT / "raftkv/server/state", ROOT)
    assert len(paths) > 50
    assert [path for path in paths if not any((root / path).exists() for root in roots)] == []
