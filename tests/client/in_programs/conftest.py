"""Tests of the client inside programs that fork, handle signals, or have a main loop of their own. They share one node."""

import pytest

from raftkv.testing import Cluster


@pytest.fixture(scope="session")
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.client(timeout=30) as client:
        yield client


@pytest.fixture
def name(request):
    return request.node.name
