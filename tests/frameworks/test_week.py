"""A user's week, as week.py draws it. `RAFTKV_WEEK_SEEDS=17,100-199` selects other seeds."""

import os

import pytest

from tests.campaigns import campaign
from tests.frameworks.week import Week

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]

SHORT = {"transformers": "3,5,7,21,23,54", "lightning": "1,2,4", "loop": "0,8,9,29"}
"""Release 0.9 fails these for each framework."""


def seeds(framework):
    for part in os.environ.get("RAFTKV_WEEK_SEEDS", campaign(SHORT[framework], "0-99")).split(","):
        first, _, last = part.partition("-")
        yield from range(int(first), int(last or first) + 1)


@pytest.mark.parametrize(("framework", "seed"), [(framework, seed) for framework in SHORT for seed in seeds(framework)])
def test_each_launch_trains_as_if_undisturbed_or_fails_without_harm(raftkv_node, tmp_path, framework, seed):
    week = Week(raftkv_node, tmp_path, framework, seed)
    try:
        week.run()
    except Exception as error:
        error.add_note("\n".join(week.story).replace(f"{tmp_path}/", ""))
        raise
