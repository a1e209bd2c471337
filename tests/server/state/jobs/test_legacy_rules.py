"""Members of different versions, and members that have restarted, apply every entry of a job alike."""

import hashlib

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs import rules
from raftkv.server.storage.engine import Table
from tests.campaigns import campaign
from tests.server.state.commands import Machine
from tests.server.state.jobs.jobs import Jobs, settings
from tests.server.state.jobs.random_log import RandomLog

RELEASED = "320e64a761e961df1a4abe4dd6165045cc057320b41bb0faf4882dd20afe14ae"
"""The digest after 6135a4e has applied the same entries. If RandomLog changes, feed its entries to that release again."""


def test_until_all_members_are_upgraded_rows_keys_and_responses_are_those_of_the_release():
    digest = hashlib.sha256()
    for seed in range(12):
        drawn = RandomLog(seed)
        for _ in range(200):
            drawn.step()
        rows = drawn.log.rows()
        jobs = {key: row for key, row in rows[Table.STATE].items() if key.startswith(b"rendezvous")}
        digest.update(repr((jobs, rows[Table.HISTORY], rows[Table.REVISIONS], rows[Table.REQUESTS])).encode())
    assert digest.hexdigest() == RELEASED


@pytest.mark.parametrize("seed", campaign([0, 1, 163, 218], range(220)))
def test_a_replica_that_keeps_restarting_through_an_upgrade_has_the_same_rows(seed):
    drawn, restless = RandomLog(seed), Machine()
    for number in range(200):
        if number == seed % 3 * 15:
            drawn.log.apply(set_job_rules=pb.JobRules(version=rules.VERSION, max_jobs=5))
        drawn.step()
        for entry in drawn.log.fed[restless.machine.applied_index :]:
            restless.apply_entry(entry)
        if not any(job.legacy and job.excluded for job in restless.machine.rendezvous.jobs.values()):
            restless = restless.restarted()  # the legacy rules do not always store the count that an exclusion resets
        steady, loaded = drawn.log.machine.rendezvous, restless.machine.rendezvous
        assert loaded.timers.running == steady.timers.running
        for name, job in steady.jobs.items():
            if not job.legacy:
                assert loaded.jobs[name].row() == job.row()
            assert all(node in job.members for node in job.last.ranks if job.works(node))
            for step, checkpoint in job.checkpoints.items():
                shards = {(shard.rank, shard.location) for shard in steady.shards(job, step)}
                assert shards == {(rank, f"/{checkpoint.token}") for rank in range(checkpoint.world_size)}
    assert restless.rows() == drawn.log.rows()


def test_a_job_that_began_before_the_upgrade_takes_the_newer_settings_at_its_next_join():
    jobs, more = Jobs(settings(2, 2), legacy=True), pb.JobSettings(save_timeout_ms=5)
    assert jobs.join("a", more_settings=more).settings.save_timeout_ms == 0
    jobs.set_rules()
    assert jobs.join("b", more_settings=more).settings.save_timeout_ms == 5
    assert jobs.restarted().look().settings.save_timeout_ms == 5
