import asyncio
from typing import Any, cast

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import JobSettings, Phase
from raftkv.server.metrics.jobs import MAX_JOBS_SHOWN, JobTimes, job_samples
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.nodes import JobNode
from raftkv.server.state.jobs.part import Effects
from raftkv.server.state.jobs.rounds import World
from raftkv_chaos.sim.machine.loop import run
from tests.server.state.jobs.jobs import JOB, Jobs, settings


def job(name: str, phase: Phase, *, had_a_world: bool = False) -> Job:
    made = Job(name, Effects(None), JobSettings(min_nodes=1, max_nodes=1))
    made.rounds.phase = phase
    if had_a_world:
        made.rounds.world = World.__new__(World)
        made.rounds.world.nodes = []
        made.nodes.members = cast("dict[str, JobNode]", {"a": None})
    return made


def shown(jobs: dict[str, Job], times: JobTimes) -> dict[str, float]:
    metrics: Any = job_samples(jobs, times)
    return {"|".join([sample.name, *sample.labels.values()]): sample.value for metric in metrics for sample in metric.samples}


def test_only_the_time_between_two_worlds_is_lost() -> None:
    async def scenario() -> JobTimes:
        jobs = {
            "new": job("new", Phase.GATHERING),
            "failed": job("failed", Phase.GATHERING, had_a_world=True),
            "abandoned": job("abandoned", Phase.GATHERING, had_a_world=True),
            "at-work": job("at-work", Phase.FORMED, had_a_world=True),
            "done": job("done", Phase.CLOSED, had_a_world=True),
        }
        jobs["abandoned"].nodes.members = {}
        times = JobTimes(lambda: jobs)
        times.start()
        await asyncio.sleep(10.5)
        times.stop()
        await asyncio.sleep(10.0)
        return times

    times = run(scenario())
    assert (round(times.lost_s), round(times.working_s)) == (10, 10)


def test_at_most_a_hundred_jobs_have_series() -> None:
    async def scenario() -> None:
        jobs = {f"job-{number}": job(f"job-{number}", Phase.GATHERING) for number in range(1000)}
        samples = shown(jobs, JobTimes(lambda: jobs))
        assert sum(name.startswith("raftkv_job_round|") for name in samples) == MAX_JOBS_SHOWN
        assert samples["raftkv_jobs|GATHERING"] == 1000

    run(scenario())


def test_progress_metrics_cover_at_most_a_hundred_jobs() -> None:
    async def scenario() -> None:
        steps = [
            pb.JobSteps(job=f"j{n:03}", lowest_step=n, stragglers=2, working_seconds=90, lost_seconds=9, failures=3)
            for n in range(200)
        ]
        times = JobTimes(dict, lambda: steps)
        times.start()
        await asyncio.sleep(1.5)
        times.stop()
        samples = shown({}, times)
        assert samples["raftkv_job_slowest_step|j007"] == 7
        assert samples["raftkv_job_stragglers|j007"] == 2
        assert samples["raftkv_job_seconds_between_failures|j007"] == 30
        assert samples["raftkv_job_lost_seconds_total|j007"] == 9
        assert sum(name.startswith("raftkv_job_slowest_step|") for name in samples) == MAX_JOBS_SHOWN

    run(scenario())


def test_open_jobs_have_series_before_closed_ones() -> None:
    async def scenario() -> None:
        jobs = {f"a{number}": job(f"a{number}", Phase.CLOSED) for number in range(MAX_JOBS_SHOWN)}
        jobs["z"] = job("z", Phase.GATHERING)
        assert "raftkv_job_round|z" in shown(jobs, JobTimes(lambda: jobs))

    run(scenario())


@pytest.mark.parametrize(
    ("events", "has_failed"),
    [
        ("die:c stop:a stop:b", True),
        ("error:a stop:b die:c stop:a", True),
        ("notice:a notice:b die:c stop:a stop:b", True),
        ("stop:c stop:a stop:b", False),
        ("error:a stop:c stop:b stop:a", False),
        ("notice:c die:c stop:a stop:b", False),
        ("die:c join:a join:b join:d stop:a stop:b stop:d", False),
    ],
)
async def test_a_pause_after_a_failure_has_a_series_until_the_job_resumes(events, has_failed):
    jobs = Jobs(settings(3, 3))
    token = jobs.join_all("a", "b", "c").token
    actions = {
        "die": jobs.die,
        "join": lambda node: jobs.join(node, after=token),
        "error": lambda node: jobs.join(node, after=token, failure="connection reset"),
        "notice": lambda node: jobs.change(preempt=pb.PreemptRequest(job=JOB, node=node)),
        "stop": lambda node: jobs.change(leave=pb.LeaveRequest(job=JOB, node=node, incarnation="1", preempted=True)),
    }
    for action, node in (each.split(":") for each in events.split()):
        actions[action](node)
    jobs = jobs.restarted()
    state = pb.JobState(kind=pb.JobState.PAUSED, round=jobs.look().round, since_ms=7000)
    jobs.rendezvous.jobs[JOB].progress.record_goodput(pb.Goodput(state=state))
    name = f"raftkv_job_paused_after_failure_timestamp_seconds|{JOB}"
    samples = shown(jobs.rendezvous.jobs, JobTimes(dict))
    assert samples[f"raftkv_job_state|{JOB}|paused"] == 1
    assert samples.get(name) == (7 if has_failed else None)
    jobs.join("e")
    assert name not in shown(jobs.rendezvous.jobs, JobTimes(dict))
