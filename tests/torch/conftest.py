"""Tests with torch itself: `make test-torch`, in an environment of its own, for torch is large. Elsewhere they are no tests."""

import os
from collections.abc import Iterator
from contextlib import closing
from unittest.mock import patch

import pytest

from raftkv.preloaded.server import PreloadedServer
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster
from tests.torch.adoption import Nodes
from tests.torch.kubernetes import TrainersCluster
from tests.torch.launches import AT_IMPORT, MODULES, STANDING, Launches


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    """Three nodes, for all tests: each has jobs of its own, and whoever kills a node brings it back."""
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=3) as cluster:
        yield cluster


@pytest.fixture
def endpoints(cluster: ServerCluster) -> str:
    return ",".join(cluster.endpoints)


@pytest.fixture(scope="session")
def trainers_cluster(tmp_path_factory):
    with TrainersCluster(tmp_path_factory.mktemp("trainers")) as cluster:
        cluster.add_trainer()
        yield cluster


@pytest.fixture(scope="module")
def preloaded_launchers():
    with patch.dict(os.environ, AT_IMPORT), closing(PreloadedServer(MODULES)):
        yield


@pytest.fixture
def on(endpoints, tmp_path):
    with Launches(STANDING, tmp_path, endpoints) as launches:
        yield launches


@pytest.fixture(autouse=True)
def _own_environment() -> Iterator[None]:
    """A handler exports its endpoints and its rank for the workers, and later tests would read them."""
    with patch.dict(os.environ):
        yield


@pytest.fixture
def unchanged(tmp_path):
    with Nodes(tmp_path) as nodes:
        yield nodes
