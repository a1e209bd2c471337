"""The released commits, and how to run one."""

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

from raftkv.client import BlockingClient
from raftkv.client.jobs.calls import JOB_RULES, change
from raftkv.embed.process import Process
from raftkv.pb import rendezvous as pb

RELEASES = (
    *("883f559", "6135a4e", "d2c8063"),  # 0.1
    *("892d42ce", "ff922b17", "b22519f9", "83f9e9a4", "e53c2015", "ea45ba87", "bf498e7b", "e6afda15"),  # 0.2 to 0.9
)
"""The data, backups and checkpoints of each must open. Interfaces and mixed clusters are tested with the last one alone."""
ROOT = Path(__file__).parents[2]


def environment_of(tree):
    """The environment in which `python -P` imports the packages of a source tree."""
    return os.environ | {"PYTHONPATH": os.pathsep.join(str(tree / part) for part in ("", "cli", "chaos", "jepsen_like"))}


def process_of(tree, cluster, node):
    """Runs a node of a cluster with the packages of a source tree."""
    command = [sys.executable, "-P", "-m", "raftkv_cli.main", "serve", *cluster._command(node)[len(cluster.program) :]]
    return Process(node.name, command, log=node.log, environment=environment_of(tree))


def join(client, job):
    """Without this version's Participant, which rejects older rules."""
    settings = pb.JobSettings(min_nodes=1, max_nodes=1)
    request = pb.JoinRequest(job=job, node="a", incarnation="1", lease=client.lease_grant(600).ID, settings=settings)
    return client.call(change("Join"), request).standing


def wait_for_job_rules(cluster):
    """A new cluster of 0.9 follows older rules until its members have exchanged their versions.

    That takes three seconds if a request is lost while they connect. Only a job's status shows the rules.
    """
    with BlockingClient(cluster.endpoints, timeout=60) as client:
        join(client, "probe")
        cluster.wait_until(lambda: client.rendezvous("probe").status().rules == JOB_RULES, "the job rules are current")


def python(tree, *arguments):
    """Runs Python with the packages of a source tree, and returns its output."""
    command = [sys.executable, "-P", *arguments]
    done = subprocess.run(command, env=environment_of(tree), capture_output=True, text=True, check=False, timeout=100)
    assert done.returncode == 0, done.stderr
    return done.stdout


@cache
def surface_of(tree):
    """What surface.py prints for a source tree."""
    printed = json.loads(python(tree, ROOT / "tests/surface/surface.py"))
    assert printed["file"] == str(tree / "raftkv/__init__.py")
    return printed
