"""The content of the wheel. tests/project/installed uses it in an empty environment."""

import subprocess
import sys
import sysconfig
from pathlib import Path
from zipfile import ZipFile

import pytest

from raftkv import __version__

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel of this tree."""
    output = tmp_path_factory.mktemp("dist")
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(output)], cwd=ROOT, check=True)
    (wheel,) = output.glob("*.whl")
    return wheel


def test_the_wheel_holds_the_packages_and_nothing_that_collides(wheel: Path) -> None:
    with ZipFile(wheel) as archive:
        names = archive.namelist()
        top = {name.split("/")[0] for name in names}
    assert {
        "raftkv/server/ui/static/index.html",
        "raftkv/server/ui/static/main.js",
        "raftkv/server/ui/static/views/cluster.js",
    } <= set(names)
    assert {f"raftkv/pb/{path.relative_to(ROOT)}" for path in ROOT.glob("proto/**/*.proto")} < set(names)
    assert [name for name in names if "/mutants/" in name] == []
    assert top == {"raftkv", "raftkv_cli", "raftkv_chaos", "raftkv_jepsen", f"raftkv-{__version__}.dist-info"}


def test_the_wheel_of_the_client_builds_from_its_sdist(tmp_path):
    build = [sys.executable, "-m", "hatchling", "build", "-d", tmp_path, "-t"]
    subprocess.run([*build, "sdist"], cwd=ROOT / "raftkv-client", check=True)
    name = f"raftkv_client-{__version__}"
    subprocess.run([sys.executable, "-m", "tarfile", "-e", f"{name}.tar.gz"], cwd=tmp_path, check=True)
    subprocess.run([*build, "wheel"], cwd=tmp_path / name, check=True)
    with ZipFile(tmp_path / f"{name}-py3-none-any.whl") as archive:
        assert {"raftkv/client/client.py", "raftkv/LICENSE"} < set(archive.namelist())
        packed = {each for each in archive.namelist() if each.endswith((".py", ".pyc", ".js"))}
        archive.extractall(tmp_path / "installed")
    sources = {str(path.relative_to(ROOT)) for path in ROOT.glob("raftkv/**/*.py")}
    assert packed == {each for each in sources if not each.startswith("raftkv/server/")} | {"raftkv/server/__init__.py"}
    # Also beside the server's dependencies, the error names the remedy.
    command = [sys.executable, "-S", "-c", "import raftkv.server.node"]
    variables = {"PYTHONPATH": sysconfig.get_path("purelib")}
    done = subprocess.run(command, cwd=tmp_path / "installed", env=variables, capture_output=True, text=True, check=False)
    assert "install the full package" in done.stderr
