"""A user's week, as week.py draws it."""

import pytest

from tests.campaigns import seeds
from tests.frameworks.week import Week

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]

SHORT = {"transformers": (3, 5, 7, 21, 23, 54), "lightning": (1, 2, 4), "loop": (0, 8, 9, 29)}
"""Release 0.9 fails these for each framework."""


@pytest.mark.parametrize(("framework", "seed"), [(name, seed) for name in SHORT for seed in seeds(SHORT[name], range(100))])
def test_each_launch_trains_as_if_undisturbed_or_fails_without_harm(raftkv_node, tmp_path, framework, seed):
    week = Week(raftkv_node, tmp_path, framework, seed)
    try:
        week.run()
    except Exception as error:
        error.add_note("\n".join(week.story).replace(f"{tmp_path}/", ""))
        raise
