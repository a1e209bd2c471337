"""Programs that use a hold beside a rival: their operations, and the steps that they take after an interruption."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from raftkv.errors import RaftKVError
from tests.client.lockstep import Cluster

NAME = "job"
JOB_S = 12
"""Longer than the default TTL, and than each default wait of the client."""
MOMENT_S = 0.1
TURN_S = 1
WAIT_S = 60

RECIPES = {
    "lock": lambda client: client.lock(NAME, timeout=WAIT_S),
    "read": lambda client: client.read_write_lock(NAME).read(timeout=WAIT_S),
    "write": lambda client: client.read_write_lock(NAME).write(timeout=WAIT_S),
    "semaphore": lambda client: client.semaphore(NAME, 1, timeout=WAIT_S),
    "election": lambda client: client.election(NAME).campaign(timeout=WAIT_S),
}
RIVALS = {"read": "write", "write": "read", "elector": "election"}


class Program:
    """A program with a blocking client. `overlaps` has an entry for each job beside which the rival or another holder has worked."""

    def __init__(self, loop, recipe):
        cluster = Cluster(1)
        self.loop = loop
        self.client = cluster.blocking_client()
        self.held = None
        self.job_s = MOMENT_S
        self.clean_ups = []
        """The calls that end what it has begun outside a `with` block."""
        self.overlaps = []
        self._jobs = []
        self._rival = RECIPES[RIVALS.get(recipe, recipe)](cluster.client())
        self._turn = None

    def job(self, held, seconds=None):
        """Work that relies on `held`. Meanwhile the rival waits for its turn."""
        self._begin(held.token)
        self.start_rival()
        self.loop.sleep(seconds or self.job_s)
        self._jobs.remove(held.token)

    def _begin(self, token):
        if any(other != token for other in self._jobs):
            self.overlaps.append("two holders")
        self._jobs.append(token)

    def start_rival(self):
        async def turn():
            async with await self._rival.acquire(timeout=float("inf")):
                self._begin("the rival")
                await asyncio.sleep(TURN_S)
                self._jobs.remove("the rival")

        if self._turn is None or self._turn.done():
            self._turn = self.loop.create_task(turn())

    def rival_gets_turn(self):
        """Whether it gets a new turn. An earlier one may be ahead of a key that the program has left behind."""
        if not self.loop.join_threads(5 * JOB_S):
            return False
        if self._turn is not None:
            self.loop.wait_until(self._turn.done, 3 * TURN_S)
        self.start_rival()
        return self.loop.wait_until(self._turn.done, 3 * TURN_S) and self._turn.result() is None

    def start_thread(self, work):
        self.loop.start_thread(partial(attempt, work))
        self.loop.sleep(MOMENT_S)

    # --- operations of all programs

    def wait_behind_rival(self):
        self.start_rival()
        self.loop.sleep(MOMENT_S)

    def start_helper(self):
        self.start_thread(partial(self.work_in_hold, JOB_S))

    def work_in_hold(self, seconds=None):
        if (held := self.held) is not None:
            with held.working():
                self.job(held, seconds)

    def release(self):
        self.held.release()

    def resign(self):
        self.held.resign()

    def release_in_work(self):
        with self.held.working():
            self.held.release()

    def close(self):
        self.client.close()

    def leave_client(self):
        with self.client:
            pass


class Holder(Program):
    """Uses a lock, a semaphore or a campaign."""

    def __init__(self, loop, recipe):
        super().__init__(loop, recipe)
        self.lock = RECIPES[recipe](self.client)

    def acquire(self):
        self.held = self.lock.acquire()
        self.clean_ups.append(self.held.release)
        self.job(self.held, MOMENT_S)

    def release_lock(self):
        self.lock.release()

    def with_lock(self):
        with self.lock as self.held:
            self.job(self.held)

    def with_lock_and_error(self):
        with suppress(ValueError), self.lock as self.held:
            raise ValueError

    def with_lock_and_helper(self):
        with self.lock as self.held:
            self.start_helper()

    def with_lock_and_sibling(self):
        with self.lock as self.held:
            self.start_sibling()

    def release_in_block(self):
        with self.lock as self.held:
            self.held.release()

    def with_held(self):
        if self.held is not None:
            self.clean_ups.clear()
            with self.held:
                self.job(self.held)

    def start_sibling(self):
        def sibling():
            with self.lock as held:
                self.job(held, JOB_S)

        self.start_thread(sibling)

    def run(self):
        self.client.election(NAME).run(self._lead)

    def leader_only(self):
        self.client.leader_only(NAME)(self._lead)()

    def _lead(self, leadership):
        self.held = leadership
        self.job(leadership)

    next_jobs = (Program.work_in_hold, with_held, with_lock)


class Candidate(Program):
    """Uses an elector."""

    def __init__(self, loop, recipe):
        super().__init__(loop, recipe)
        self.elector = self.client.elector(NAME)

    def use_callback(self):
        def lead(leadership):
            self.job(leadership, JOB_S)
            leadership.ended.wait()

        self.elector = self.client.elector(NAME, on_started_leading=lead)

    def start(self):
        self.elector.start()
        self.clean_ups.append(self.elector.stop)

    def lead(self):
        attempt(self.start)
        self.loop.sleep(MOMENT_S)
        self.work()

    def lead_by_polling(self):
        attempt(self.start)
        self.loop.sleep(MOMENT_S)
        self.poll()

    def work(self):
        with self.elector.working() as leadership:
            if leadership is not None:
                self.held = leadership
                self.job(leadership)

    def poll(self):
        if (leadership := self.elector.leadership) is not None:
            self.held = leadership
            self.job(leadership)

    def stop(self):
        self.elector.stop()

    def stop_in_work(self):
        with self.elector.working():
            self.elector.stop()

    def with_elector(self):
        with self.elector:
            self.loop.sleep(MOMENT_S)
            self.work()

    def with_elector_and_helper(self):
        with self.elector:
            self.loop.sleep(MOMENT_S)
            self.work()
            self.start_helper()

    next_jobs = (Program.work_in_hold, work, lead)


def attempt(step):
    """Takes a step that the client may reject, because the interrupted call has had its effect, or has not."""
    try:
        step()
    except RaftKVError, TimeoutError:
        pass
    except RuntimeError as error:
        if str(error) != f"the elector of {NAME} is running":
            raise


class Operation(NamedTuple):
    recipe: str
    before: tuple[Callable, ...]
    call: Callable

    def __str__(self):
        return "-".join([self.recipe, *(each.__name__ for each in (*self.before, self.call))])

    def program(self, loop):
        program = (Candidate if self.recipe == "elector" else Holder)(loop, self.recipe)
        for step in self.before:
            step(program)
        return program

    @property
    def next_steps(self):
        jobs = (Candidate if self.recipe == "elector" else Holder).next_jobs
        if Candidate.lead_by_polling in self.before:
            jobs = (Candidate.poll,)
        return list(dict.fromkeys([*jobs, self.call, Program.close]))


def operations(recipe, *rows):
    """The last step of each row is interrupted."""
    return [Operation(recipe, steps[:-1], steps[-1]) for steps in rows]


def basic_operations(recipe):
    return operations(
        recipe,
        (Holder.with_lock,),
        (Holder.acquire, Holder.with_held),
        (Holder.acquire, Holder.work_in_hold),
        (Holder.acquire, Holder.release),
        (Holder.acquire, Holder.release_lock),
        (Holder.acquire, Holder.close),
    )


BASIC = [
    *basic_operations("lock"),
    *operations("election", (Holder.acquire, Holder.resign)),
    *operations(
        "elector",
        (Candidate.start,),
        (Candidate.wait_behind_rival, Candidate.with_elector),
        (Candidate.lead, Candidate.work),
        (Candidate.lead, Candidate.resign),
        (Candidate.lead, Candidate.stop),
        (Candidate.lead_by_polling, Candidate.stop),
        (Candidate.lead_by_polling, Candidate.close),
    ),
]
"""Each method, in the simplest program. The calling thread runs the same code for all recipes that are used like a lock."""
VARIANTS = [
    *(each for recipe in ("read", "write", "semaphore", "election") for each in basic_operations(recipe)),
    *(each for recipe in RECIPES for each in operations(recipe, (Holder.wait_behind_rival, Holder.acquire))),
    *operations(
        "lock",
        (Holder.with_lock_and_error,),
        (Holder.with_lock_and_helper,),
        (Holder.with_lock_and_sibling,),
        (Holder.start_sibling, Holder.with_lock),
        (Holder.release_in_block,),
        (Holder.acquire, Holder.release_in_work),
        (Holder.acquire, Holder.start_helper, Holder.with_held),
        (Holder.acquire, Holder.start_helper, Holder.release),
        (Holder.acquire, Holder.start_helper, Holder.leave_client),
        (Holder.acquire, Holder.start_sibling, Holder.release_lock),
    ),
    *operations("election", (Holder.run,), (Holder.wait_behind_rival, Holder.leader_only)),
    *operations(
        "elector",
        (Candidate.with_elector,),
        (Candidate.with_elector_and_helper,),
        (Candidate.use_callback, Candidate.with_elector),
        (Candidate.use_callback, Candidate.lead, Candidate.stop),
        (Candidate.wait_behind_rival, Candidate.lead, Candidate.stop),
        (Candidate.lead, Candidate.start_helper, Candidate.stop),
        (Candidate.lead, Candidate.release_in_work),
        (Candidate.lead, Candidate.stop_in_work),
        (Candidate.lead_by_polling, Candidate.poll),
        (Candidate.lead, Candidate.close),
        (Candidate.lead_by_polling, Candidate.resign),
    ),
]
"""The other recipes, and programs with a wait, an error or a second thread."""
