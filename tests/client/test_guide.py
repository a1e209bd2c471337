"""The examples of the client's guides, run from top to bottom."""

import ast

import pytest

from tests.client.guides import GUIDE, check_output, cluster, program  # noqa: F401 (fixtures)

# ruff: noqa: F811 (fixtures)

pytestmark = pytest.mark.builtin_transport


@pytest.mark.slow
def test_examples_of_the_guide_work(cluster, endpoint: str) -> None:
    check_output(GUIDE, endpoint, at_etcd=cluster.target == "etcd")


def test_guide_has_examples() -> None:
    assert len(ast.parse(program(GUIDE, "node1:2379"), mode="exec").body) > 5
