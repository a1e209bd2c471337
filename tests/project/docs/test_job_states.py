"""The picture of a job's states, and the table in docs/reference/job-rules.md, show what the state machine does."""

from itertools import product
from xml.etree import ElementTree as ET

import pytest

from raftkv.pb import rendezvous as pb
from tests.project.docs.pages import ROOT
from tests.server.state.jobs.jobs import JOB, Jobs, settings

OPEN = ["gathering", "formed", "stopping", "paused"]


def join(jobs):
    jobs.join("a", after=jobs.look().token)


def notice(jobs, node=""):
    jobs.change(preempt=pb.PreemptRequest(job=JOB, node=node))


def finish(jobs):
    for node in jobs.world():
        jobs.report(node, "SUCCESS")


def stop(jobs):
    for node in jobs.world():
        answer = pb.AcknowledgePreemptionRequest(job=JOB, node=node, token=jobs.look().token, step=7)
        jobs.change(acknowledge_preemption=answer)
    finish(jobs)


def pause(jobs):
    notice(jobs)
    stop(jobs)


def fail(jobs):
    """As a launcher does that has no restarts left."""
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=pb.FAILED))


def cancel(jobs):
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=pb.CANCELED))


def reopen(jobs):
    jobs.change(reopen=pb.ReopenRequest(job=JOB))


TRANSITIONS = [
    ("none", join, "gathering"),
    ("gathering", lambda jobs: jobs.join("b"), "formed"),
    ("formed", lambda jobs: jobs.die("b"), "gathering"),
    ("formed", lambda jobs: jobs.report("b", "FAILURE"), "gathering"),
    ("formed", lambda jobs: jobs.hang("b"), "gathering"),
    ("formed", lambda jobs: jobs.leave("b"), "gathering"),
    ("formed", join, "gathering"),
    ("formed", lambda jobs: notice(jobs, "b"), "stopping"),
    ("stopping", stop, "gathering"),
    ("stopping", pause, "paused"),
    ("paused", lambda jobs: jobs.join("c"), "gathering"),
    ("formed", finish, "succeeded"),
    ("stopping", finish, "succeeded"),
    *((state, fail, "failed") for state in OPEN),
    *((state, cancel, "canceled") for state in OPEN),
    ("failed", reopen, "paused"),
    ("canceled", reopen, "paused"),
]
EDGES = {(before, after) for before, _, after in TRANSITIONS}


def state_of(jobs):
    status = jobs.look()
    if status.phase == pb.CLOSED:
        return pb.Outcome.Name(status.outcome).lower()
    if status.phase == pb.FORMED:
        return "stopping" if status.HasField("preemption") else "formed"
    if status.phase == pb.GATHERING:
        return "paused" if status.paused else "gathering"
    return "none"


def job_in(state):
    """Follows the first transition that leads to the state."""
    if state == "none":
        return Jobs(settings(2, 2, restart_hung=True))
    before, event, _ = next(row for row in TRANSITIONS if row[2] == state)
    jobs = job_in(before)
    event(jobs)
    return jobs


@pytest.mark.parametrize(("before", "event", "after"), TRANSITIONS, ids=range(len(TRANSITIONS)))
def test_the_state_machine_makes_the_transition(before, event, after):
    jobs = job_in(before)
    assert state_of(jobs) == before
    event(jobs)
    assert state_of(jobs) == after


def states(label):
    return OPEN if label == "any open state" else label.split(", ")


def test_the_table_of_the_guide_has_these_transitions():
    table = (
        (ROOT / "docs/reference/job-rules.md").read_text().partition("| state | event | next state |")[2].partition("\n\n")[0]
    )
    rows = [line.strip("| ").split(" | ") for line in table.splitlines()[2:]]
    assert {(state, after.partition(",")[0]) for before, _, after in rows for state in states(before)} == EDGES


def touches(box, point):
    x, y = map(int, point.split(","))
    left, top, width, height = (int(box.get(name)) for name in ("x", "y", "width", "height"))
    inside = left <= x <= left + width and top <= y <= top + height
    return inside and (x in {left, left + width} or y in {top, top + height})


def test_the_arrows_of_the_picture_are_these_transitions():
    picture = ET.parse(ROOT / "docs/pictures/job-states.svg")
    boxes = {group.findtext("{*}text"): group.find("{*}rect") for group in picture.iterfind("{*}g")}

    def states_at(point):
        return states(next((label for label, box in boxes.items() if touches(box, point)), "none"))

    arrows = [line.get("points").split() for line in picture.iterfind("{*}polyline")]
    assert {edge for points in arrows for edge in product(states_at(points[0]), states_at(points[-1]))} == EDGES
