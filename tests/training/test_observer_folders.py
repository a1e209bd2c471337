"""The observer knows its own place in the package."""

import raftkv.client
from raftkv.training.observer.sitecustomize import is_library


def test_all_of_raftkv_counts_as_a_library_and_a_program_beside_it_does_not():
    assert is_library(raftkv.client.__file__)
    assert not is_library(__file__)
