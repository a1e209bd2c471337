"""A run in which virtual time stands still ends with a violation that names the cause."""

import asyncio

import pytest

from raftkv_chaos.sim.clients.keys import KeyClient
from raftkv_chaos.sim.machine import loop
from raftkv_chaos.sim.run import run_seed


async def yield_for_ever(_client):
    while True:  # noqa: ASYNC110 (the bug)
        await asyncio.sleep(0)


async def repeat_a_timer(client):
    def again():
        client.loop.call_later(0, again)

    again()


@pytest.mark.parametrize(("act", "name"), [(yield_for_ever, "yield_for_ever > sleep"), (repeat_a_timer, ".again of keys 1")])
def test_a_busy_loop_of_a_program_is_a_violation(monkeypatch, act, name):
    monkeypatch.setattr(KeyClient, "act", act)
    result = run_seed(1, nodes=1, kinds=(), duration_s=1.0, clients=frozenset({1}))
    assert result.found_by == "busy loop"
    assert name in result.text


def test_many_callbacks_at_one_moment_are_no_busy_loop():
    async def main():
        running = asyncio.get_running_loop()
        running.on_busy_loop = reported.append
        for _ in range(2 * loop.BUSY_TURNS):
            running.call_soon(int)
        await asyncio.sleep(1.0)

    reported = []
    loop.run(main())
    assert not reported
