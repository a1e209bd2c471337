"""Runs the tests of a module with and without `raftkv.recipes._compat`."""

import pytest

from raftkv.recipes import _compat


@pytest.fixture(autouse=True, params=["", "1"], ids=["with inference", "contract only"])
def inference(request, monkeypatch):
    monkeypatch.setenv("_RAFTKV_CONTRACT_ONLY", request.param)
    _compat.enabled.cache_clear()
    yield
    _compat.enabled.cache_clear()
