"""Reads the manifests in deploy/."""

from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).parents[3] / "deploy"
MANIFESTS = sorted((DEPLOY / "kubernetes").glob("*.yaml"))
KUBERNETES = ("1.29", "1.34")
"""The oldest and the newest version whose schemas are used."""


def documents(*files: Path) -> list[dict[str, Any]]:
    return [document for file in files for document in yaml.safe_load_all(file.read_text()) if document]


def find(kind: str, name: str) -> dict[str, Any]:
    return next(one for one in documents(*MANIFESTS) if one["kind"] == kind and one["metadata"]["name"] == name)
