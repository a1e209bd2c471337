"""Fits random requests about jobs to the state of their job. Otherwise nearly all would be rejected, for their token, lease or settings."""

from random import Random
from typing import Any

from raftkv.pb.rendezvous import JobSettings, JoinRequest, ReportRequest
from raftkv.server.state.jobs import Job
from raftkv.server.state.jobs.rules import LAST_LEGACY_SETTING
from raftkv.server.state.machine import StateMachine

FITTED_SHARE = 0.9
"""Of each kind of field."""


def fit_to_job(request: Any, state: StateMachine, rng: Random) -> None:
    """Changes a request that has the field `job`."""
    job = state.rendezvous.jobs.get(request.job)
    if isinstance(request, JoinRequest):
        _fit_join(request, job, state, rng)
        return
    if isinstance(request, ReportRequest) and request.kind == ReportRequest.FATAL and rng.random() < FITTED_SHARE:
        request.kind = ReportRequest.PROGRESS  # or no job would get old
    if job is None or job.rounds.world is None:
        return
    fields = request.DESCRIPTOR.fields_by_name
    if "token" in fields and rng.random() < FITTED_SHARE:
        request.token = job.rounds.last_token
    if "token" in fields and "node" in fields and request.node not in job.rounds.world.nodes and rng.random() < FITTED_SHARE:
        request.node = rng.choice(job.rounds.world.nodes)


def _fit_join(request: JoinRequest, job: Job | None, state: StateMachine, rng: Random) -> None:
    if state.lessor.leases and rng.random() < FITTED_SHARE:
        member = None if job is None else job.nodes.members.get(request.node)
        request.lease = member.lease if member is not None and rng.random() < 0.8 else rng.choice(sorted(state.lessor.leases))
    if job is not None and rng.random() < FITTED_SHARE:  # a node that returns to a running world ends it
        request.after_token = job.rounds.last_token if not job.rounds.token or rng.random() < 0.1 else 0
    if rng.random() < FITTED_SHARE:
        settings = JobSettings()
        settings.CopyFrom(job.config.settings if job is not None and rng.random() < FITTED_SHARE else request.settings)
        request.ClearField("settings")
        request.ClearField("more_settings")
        for field, value in settings.ListFields():
            setattr(request.settings if field.number <= LAST_LEGACY_SETTING else request.more_settings, field.name, value)
