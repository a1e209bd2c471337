"""Makes the Participant of an agent from torchrun's options and the scheduler's variables."""

import os
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from torch.distributed.elastic.rendezvous import RendezvousParameters

from raftkv.client import Client
from raftkv.client.jobs.admission import SCHEDULER_JOB, Admission
from raftkv.client.jobs.attempts import slurm_attempt
from raftkv.client.jobs.options import Options
from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.jobs.rendezvous import unique_node_name
from raftkv.client.jobs.worker import UNVERIFIED
from raftkv.pb import rendezvous as pb
from raftkv.tcpstore import Namespace
from raftkv.torch._launch.identity import program_of, scheduler_job, submission
from raftkv.torch._launch.ranks import WorkerRanks
from raftkv.torch._launch.rdzv_conf import label
from raftkv.torch._launch.reruns import is_rerun

MAX_ROLE = 1000
"""Nodes with a longer role exchange their ranks through the store."""


def participation(
    parameters: RendezvousParameters, of_job: pb.JobSettings, *, address: str, data: str
) -> Callable[[Any, str, WorkerRanks, Client], Participant]:
    """Parses the node's options at once, so that an invalid one fails before anything is sent."""
    options = Options(parameters.config, label)
    node = options.text("node") or unique_node_name(address)
    segments, slot = options["segments"] or (), options["slot"] or 0
    ttl, grace = options["ttl"], options["disconnect_grace"]
    checks, cool_down = options.text("health_check"), options["health_check_cool_down"]
    reopen = options["reopen"]
    given_job = options.text(SCHEDULER_JOB)
    attempt = _attempt(parameters, options)

    def take_part(launcher: Any, script: str, ranks: WorkerRanks, client: Client) -> Participant:
        nodes = f"{parameters.min_nodes}:{parameters.max_nodes}"
        program = None if launcher is None else program_of(launcher)
        job = client.rendezvous(parameters.run_id)
        participant = job.participant(
            node,
            of_job,
            machine=options.text("machine") or socket.gethostname(),
            temporary_name=not options.text("node"),
            program="" if program is None else program.name,
            command="" if program is None else program.command(given_job or scheduler_job(), nodes),
            address=address,
            data=data,
            segments=segments,
            slot=slot,
            ttl=ttl,
            disconnect_grace=grace,
            checks=checks,
            check_cool_down=cool_down,
            reopen=reopen,
            workers=ranks.workers if len(ranks.role) <= MAX_ROLE else 0,
            role=ranks.role[:MAX_ROLE],
        )
        if options["rerun"] and not options["embed"]:  # embedded members remember no earlier run
            channel_of(participant).is_rerun = partial(is_rerun, client, parameters.run_id)
        join = channel_of(participant).join
        join.has_unverified = bool(os.environ.get(UNVERIFIED))
        if program is None:
            return participant
        if attempt is not None:
            join.attempt.CopyFrom(attempt)
        join.script, join.submission = script, "" if given_job else submission()
        if not options["embed"]:  # otherwise the job owns its cluster
            run = {SCHEDULER_JOB: given_job} if given_job else program.run(script)
            prefix = Namespace(parameters.run_id, "agents").prefix
            channel_of(participant).admission = Admission(client, prefix, parameters.run_id, node, run)
        return participant

    return take_part


def _attempt(parameters: RendezvousParameters, options: Options) -> pb.Attempt | None:
    if options["scheduler_attempt"] is not None:
        return pb.Attempt(requeues=options["scheduler_attempt"], nodes=parameters.max_nodes)
    if not options.text(SCHEDULER_JOB) and os.environ.get("SLURM_JOB_ID"):
        return slurm_attempt()
    return None
