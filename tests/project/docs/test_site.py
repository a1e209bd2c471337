"""The site builds without warnings: all links work, all pages are in the navigation, and the reference is complete."""

import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from raftkv_cli.root import raftkv
from tests.surface.surface import INTEGRATIONS, MODULES

ROOT = Path(__file__).parents[3]
MKDOCS = "import gc, runpy; gc.set_threshold(500_000); runpy.run_module('mkdocs', run_name='__main__')"
"""With rare garbage collections, which saves time."""


pytestmark = pytest.mark.timeout(600)
"""The site takes half a minute of CPU time."""


def test_site(tmp_path: Path) -> None:
    """One test, because each worker that got one of several would build the site again."""
    command = [sys.executable, "-c", MKDOCS, "build", "--strict", "--site-dir", str(tmp_path)]
    environment = os.environ | {"NO_MKDOCS_2_WARNING": "1"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    check_reference_has_every_command(tmp_path)
    check_reference_describes_methods_and_settings(tmp_path)
    check_reference_has_every_public_name(tmp_path)
    check_pages_load_nothing_from_other_hosts(tmp_path)


def check_reference_has_every_command(site: Path) -> None:
    text = (site / "reference" / "cli" / "index.html").read_text()
    assert [name for name in raftkv.commands if f"raftkv {name}</code>" not in text] == []


def check_reference_describes_methods_and_settings(site: Path) -> None:
    grpc = (site / "reference" / "services" / "index.html").read_text()
    assert "raftkv.v1.Rendezvous" in grpc
    assert "Leaves a job." in grpc  # a comment of the .proto file
    assert "etcdserverpb.KV" in grpc
    assert "--quota-backend-bytes" in (site / "reference" / "configuration" / "index.html").read_text()
    assert "leader_only" in (site / "reference" / "python" / "index.html").read_text()


def check_reference_has_every_public_name(site: Path) -> None:
    text = (site / "reference" / "python" / "index.html").read_text()
    assert [module for module in MODULES | INTEGRATIONS if f"<code>{module}</code>" not in text] == []
    names = [f"{module}.{name}" for module, listed in MODULES.items() if not listed for name in import_module(module).__all__]
    names += ["raftkv.torch.checkpoint.ElasticSampler", "raftkv.torch.lightning.attach", "raftkv.jax.node"]
    assert [name for name in names if f'id="{name}"' not in text] == []


def check_pages_load_nothing_from_other_hosts(site: Path) -> None:
    for page in site.rglob("*.html"):
        text = page.read_text()
        for part in ('src="http', "@import", "fonts.googleapis"):
            assert part not in text, page
