"""All workers stop after the same step, in random schedules of notices and steps."""

from random import Random

import pytest

from raftkv.client.jobs.preemption import StopAgreement
from raftkv.errors import RoundOverError
from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.jobs import JOB, Jobs, settings

NODES = [f"n{number}" for number in range(4)]
NOTICE_FROM = 40
"""Moments after which a notice may come."""


class Training:
    """Ranks in lockstep: a step is finished only when all have begun it, so no rank is ever more than one step ahead."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.jobs = Jobs(settings(4, 4))
        self.token = self.jobs.join_all(*NODES).token
        self.agreements = {node: StopAgreement() for node in NODES}
        self.steps = dict.fromkeys(NODES, 0)
        """The step that each has begun; it stays where the node has stopped."""
        self.waits: set[str] = set()
        """Ranks that have finished their step and wait for an agreement."""
        self.stopped: dict[str, int] = {}
        self.answered: set[str] = set()
        self.notified: set[str] = set()
        self.on_change: set[str] = set()

    def step(self, node: str) -> None:
        """What the training thread does next, if anything can be done."""
        if node in self.stopped:
            return
        if node not in self.waits and min(self.steps.values()) < self.steps[node]:
            return  # in a collective, with a rank that is behind
        answer = self.agreements[node].finished(self.steps[node])
        if answer is None:
            self.waits.add(node)
        elif answer:
            self.stopped[node] = self.steps[node]
        else:
            self.waits.discard(node)
            self.steps[node] += 1

    def deliver_notice(self, node: str) -> None:
        """The client's loop: gets the notice, answers, and gets the agreement, each at its own time."""
        notice = self.jobs.look(node).preemption
        if not notice.ListFields() and not self.jobs.look().HasField("preemption"):
            return
        if notice.agreed:
            self.agreements[node].agree(notice.stop_step)
            return
        begun = self.agreements[node].freeze()
        if begun is not None and node not in self.answered and self.rng.random() < 0.5:
            self.answered.add(node)
            request = pb.AcknowledgePreemptionRequest(job=JOB, node=node, token=self.token, step=begun)
            self.jobs.change(acknowledge_preemption=request)

    def run(self) -> set[int]:
        """The steps after which they stopped."""
        begins = self.rng.randrange(NOTICE_FROM)
        for moment in range(10_000):
            if moment == begins:
                self.jobs.change(preempt=pb.PreemptRequest(job=JOB))
            node = self.rng.choice(NODES)
            if self.rng.random() < 0.5:
                self.step(node)
            else:
                self.deliver_notice(node)
            if len(self.stopped) == len(NODES):
                return set(self.stopped.values())
        raise AssertionError(f"some wait for ever: {self.steps}, stopped {self.stopped}")


@pytest.mark.slow
def test_all_stop_after_the_same_step_without_deadlock() -> None:
    for seed in range(100):
        assert len(Training(Random(seed)).run()) == 1, seed


def test_worker_without_a_notice_continues_at_once() -> None:
    agreement = StopAgreement()
    assert [agreement.finished(step) for step in (1, 2, 3)] == [False, False, False]
    assert agreement.freeze() == 4


def test_worker_without_a_reported_step_answers_with_the_one_it_finishes() -> None:
    agreement = StopAgreement()
    assert agreement.freeze() is None
    assert agreement.finished(9) is None
    assert agreement.freeze() == 9


def test_started_step_is_finished_by_all_and_no_later_one_starts() -> None:
    agreement = StopAgreement()
    agreement.finished(3)
    agreement.freeze()
    assert agreement.finished(3) is False
    assert agreement.finished(4) is None
    agreement.agree(5)
    assert (agreement.finished(4), agreement.finished(5)) == (False, True)


def test_end_of_the_round_matters_only_without_an_agreement() -> None:
    torn, agreed = StopAgreement(), StopAgreement()
    agreed.freeze()
    agreed.agree(5)
    for agreement in (torn, agreed):
        agreement.end()
    assert agreed.finished(5) is True
    with pytest.raises(RoundOverError):
        torn.finished(5)
