"""An entry of a job has the same effects on this version and the last release, also in jobs that began under older rules."""

import pickle

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb.command import Command
from raftkv.server.state.jobs import rules
from tests.campaigns import campaign
from tests.server.state.jobs.jobs import Recorder
from tests.surface.releases import ROOT, python
from tests.surface.replay_jobs import engine_with, limits
from tests.surface.widest_log import WidestLog


def commands_of(data):
    command = Command.FromString(data)
    return {field.name for field, _ in command.ListFields()} | {command.rendezvous.WhichOneof("change")}


def replay(tree, logs, folder):
    """Returns the lines that replay_jobs.py prints, and the rows at the end of each log."""
    (folder / "logs").write_bytes(pickle.dumps(logs))
    lines = python(tree, ROOT / "tests/surface/replay_jobs.py", folder / "logs", folder / "rows").splitlines()
    return lines, pickle.loads((folder / "rows").read_bytes())


def under_rules(version, drawn):
    """The entries of a log, with one that sets this version in place of its marker."""
    first = Command(set_job_rules=pb.JobRules(version=version, max_jobs=drawn.max_jobs)).SerializeToString()
    return [first, *(entry.data for entry in drawn.log.fed[1:])]


def continued(drawn, rows):
    """Draws further entries for these rows, with restarts. The first one is the marker."""
    fed, drawn.log = drawn.log.fed, Recorder(engine_with(rows))
    drawn.log.fed = list(fed)  # its length numbers the leases and requests
    drawn.set_rules()
    drawn.run(150)
    return [data for entry in drawn.log.fed[len(fed) :] for data in [entry.data] + [None] * drawn.chance(0.05)]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first_seed", range(0, campaign(1, 600), 15))
def test_random_logs_give_equal_rows_responses_events_timers_and_notifications(last_release, first_seed, tmp_path, monkeypatch):
    """The release applies the beginning of each log by some version of the rules. This version starts from its rows."""
    for limit in limits():
        monkeypatch.setattr(*limit)
    draws = [WidestLog(first_seed + number) for number in range(15)]
    for drawn in draws:
        drawn.run(drawn.rng.randrange(20, 80))
    beginnings = [under_rules(min(version, rules.VERSION), drawn) for version, drawn in enumerate(draws)]
    earlier, stored = replay(last_release, beginnings, tmp_path)
    logs = [continued(drawn, rows) for drawn, rows in zip(draws, stored, strict=True)]

    old, old_rows = replay(last_release, [[*first, *rest] for first, rest in zip(beginnings, logs, strict=True)], tmp_path)
    new, new_rows = replay(ROOT, [[rows, *rest] for rows, rest in zip(stored, logs, strict=True)], tmp_path)

    assert len(new) == len(old) - len(earlier) > 150 * len(logs)
    known = set(old)
    assert next((line for line in new if line not in known), None) is None
    assert new_rows == old_rows
    reached = set().union(*(commands_of(data) for entries in logs for data in entries if data))
    assert reached >= {
        "rejoin",
        "node_reports",
        "rendezvous_timeouts",
        "expire_leases",
        *pb.JobChange.DESCRIPTOR.fields_by_name,
    }
