"""`benchmarks.nccl_options` beside the last release."""

import pytest

from benchmarks.nccl_options import TRACES, measure
from tests.surface.conftest import last_release  # noqa: F401  # a fixture

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


def test_before_measures_the_endpoint_of_another_checkout(last_release):  # noqa: F811
    measured = measure(1, last_release)
    before, now = measured.before[TRACES], measured.now[TRACES]
    assert before.stored_bytes == pytest.approx(now.stored_bytes, rel=0.1)
    assert before.requests == now.requests > 0
