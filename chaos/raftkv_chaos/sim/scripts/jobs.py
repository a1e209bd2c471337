"""Scripts for nodes and workers of training jobs. In some runs the members follow the last release's rules."""

import asyncio
from contextlib import aclosing, suppress
from typing import Any

from raftkv import errors
from raftkv.client import Client
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.participant import Participant
from raftkv.client.jobs.settings import after_close, job_settings
from raftkv.client.jobs.worker import Place
from raftkv_chaos.sim.scripts.script import TTL_S, Stage, eventually, raises, same


def _node(stage: Stage, client: Client, name: str, size: int, **options: str) -> Participant:
    settings = job_settings(size, size, options)
    return client.rendezvous(stage.name).participant(name, settings, ttl=TTL_S, disconnect_grace=TTL_S)


async def _world(stage: Stage, size: int, **options: str) -> list[Participant]:
    """Returns the nodes of a first round. Only the first one uses `stage.client`."""
    nodes = [_node(stage, stage.other if rank else stage.client, f"n{rank}", size, **options) for rank in range(size)]
    await asyncio.gather(*(stage.start(node.open()) for node in nodes))
    rounds = await asyncio.gather(*(stage.start(node.next_round()) for node in nodes))
    same(sorted(each.rank for each in rounds), list(range(size)))
    return nodes


async def misuse(stage: Stage) -> None:
    """Invalid options, and objects that are not open, raise errors that name the cause."""
    for option in ("hang_timeout", "max_restarts", "same_program", "rank_order", "node_multiple"):
        with raises(errors.ConfigError, f"{option}="):
            job_settings(1, 1, {option: "2" if option == "node_multiple" else "some"})
    node, worker = _node(stage, stage.client, "n", 1), stage.client.job(Place(stage.name, "n", 1))
    notice, steps, handover = worker.preemption(()), worker.steps(), worker.handover()
    calls: tuple[Any, ...] = (node.next_round, node.worker, steps.report, handover.decline, lambda: notice.give(""))
    for call in (*calls, lambda: handover.saved("")):
        with raises(errors.RaftKVError, " not " if call != node.worker else "no round"):
            await call()
    same(
        (NodeAgent(node).must_restart(), await NodeAgent(node).hand_over(list), notice.decided(0)), (False, frozenset(), False)
    )
    await asyncio.gather(node.close(), notice.end(None))


async def end_of_a_round(stage: Stage) -> None:
    """Every wait in a round ends with it, and the node learns why. Its token writes nothing afterwards."""
    node, peer = await _world(stage, 2)
    job, worker, cause = stage.other.rendezvous(stage.name), node.worker(), stage.rng.choice(("failed", "closed", "replaced"))
    with raises(errors.BarrierFailedError, "n1"):
        await node.barrier("alone", timeout=0.1)
    await node.preempt()
    waits = [stage.start(each) for each in (node.acknowledge_preemption(5), node.barrier("never"))]
    over = stage.start(node.round_over())
    await asyncio.sleep(0.1)
    if cause == "replaced":
        successor = await stage.enter_async_context(_node(stage, stage.other, "n0", 2))
        stage.start(successor.next_round())
    else:
        await (job.close("by the script") if cause == "closed" else peer.fail("by the script"))
    for wait in waits:
        with raises((errors.RoundOverError, errors.NodeReplacedError)):
            await wait
    if cause == "failed":
        same("by the script" in await over, expected=True)
    else:
        with raises(errors.JobClosedError if cause == "closed" else errors.NodeReplacedError) as caught:
            await over
        if isinstance(caught[0], errors.JobClosedError):
            same("raftkv job reopen" in after_close(caught[0], "", ""), expected=True)
    with raises(errors.RoundOverError):
        await worker.config.set("name", "late", token=worker.place.token)
    async with worker.preemption(()) as notice, worker.steps() as steps, worker.handover() as handover:
        notice.give("late")
        steps.done(1)
        with raises(errors.RoundOverError):
            await handover.furthest()
        await eventually(lambda: steps.over, expected=True)
        await steps.report()
        with raises(errors.RoundOverError), steps.saving():
            for step in range(1, 10**6):
                await notice.stop_at(step)
                await asyncio.sleep(0.1)


async def restarted_node(stage: Stage) -> None:
    """A process that was replaced cannot end the round of its successor, which can."""
    (earlier,) = await _world(stage, 1)
    (successor,) = await _world(stage, 1)
    for late in (earlier.fail, earlier.close):
        with suppress(errors.RoundOverError, errors.NodeReplacedError):
            await late("too late")
    await successor.barrier("still in its round")
    await successor.leave()
    with raises(errors.RoundOverError):
        await successor.barrier("after leaving")


async def spare(stage: Stage) -> None:
    """A spare waits beyond its timeout, an excluded node is rejected, and a node without peers gives up."""
    (member,), job = await _world(stage, 1), stage.other.rendezvous(stage.name)
    node = await stage.enter_async_context(_node(stage, stage.other, "spare", 1))
    with suppress(errors.RendezvousTimeoutError):  # only before it knows that it is a spare
        joining = stage.start(NodeAgent(node).next_round(timeout=1.0))
        await asyncio.wait([joining], timeout=1.5)
        await job.exclude("n0")
        same((await joining).rank, 0)
    with raises(errors.NodeExcludedError):
        await member.next_round()
    async with stage.client.rendezvous(f"{stage.name}-2").participant("n", job_settings(2, 2, {}), ttl=TTL_S) as lonely:
        with raises(errors.RendezvousTimeoutError):
            await NodeAgent(lonely).next_round(timeout=0.3)


async def configuration(stage: Stage) -> None:
    """A write with a revision or a token takes effect only while that is current."""
    (node,) = await _world(stage, 1, rank_order="stable", same_program="no")
    config, token = node.worker().config, node.worker().place.token
    async with aclosing(config.watch()) as states:
        same(await anext(states), {})
        revision, _ = await asyncio.gather(config.set("rate", "1", revision=0, token=token), node.progress(1))
        with raises(errors.RevisionMismatchError):
            await config.set("rate", "2", revision=revision - 1)
        same({name: each.value for name, each in (await anext(states)).items()}, {"rate": "1"})
    await node.preempt()
    same(await node.acknowledge_preemption(5), 5)


async def reports(stage: Stage) -> None:
    """Announcements arrive in order, however late. A rejected one raises its error in a later call."""
    (node,), (proxy, endpoint), done = await _world(stage, 1), stage.proxy(), list[int]()
    client = stage.connect(endpoint)
    worker = client.job(node.worker().place)
    proxy.rejections["Announce"] = [errors.NoLeaderError()] * stage.rng.choice((0, 40))
    async with stage.rng.choice((worker.steps, lambda: worker.preemption(())))():
        for step in range(1, 5):
            await worker.announce(step, "folder", on_done=lambda step=step: done.append(step))  # type: ignore[misc] # binds the step
        proxy.rejections.clear()
    latest = await worker.latest(rank=0)
    same((done, latest and latest.step), ([1, 2, 3, 4], 4))
    proxy.rejections["Announce"] = [stage.rng.choice((errors.TooManyCheckpointsError(), errors.PermissionDeniedError()))]
    with raises(errors.RequestError):
        await worker.announce(5, "folder", wait=TTL_S)
    proxy.rejections["Announce"] = [errors.NoLeaderError(), errors.TooManyCheckpointsError(), errors.PermissionDeniedError()]
    await worker.announce(6, "folder", wait=0)
    with raises(errors.PermissionDeniedError):
        await worker.flush()
    proxy.rejections["Announce"] = [errors.NoLeaderError()] * 10_000
    await worker.announce(7, "folder", wait=0)
    late = stage.start(worker.announce(8, "folder", wait=TTL_S))
    await asyncio.sleep(0.1)
    await client.close()
    with raises(errors.ClientClosedError):
        await late
    same(await node.worker().latest(rank=0), latest)


async def saved_again(stage: Stage) -> None:
    """Worlds that end while they save a step again leave its checkpoint as it was, and their shards complete no later one."""
    nodes, job = await _world(stage, 2, max_restarts="5"), stage.other.rendezvous(stage.name)
    for node in nodes:
        await node.worker().announce(1, "first", wait=TTL_S)
    first = await job.latest()
    for node in nodes:
        await node.fail("by the script")
        await asyncio.gather(*(stage.start(each.next_round()) for each in nodes))
        await node.worker().announce(1, "again", wait=TTL_S)
    same(await job.latest(), first)


async def two_loops(stage: Stage) -> None:
    """A second training loop in a round gets notices again, and all workers stop after the same step."""
    nodes = await _world(stage, 2)
    inside = asyncio.Barrier(len(nodes))

    async def train(node: Participant) -> int:
        async with node.worker().preemption(()) as notice:
            same(await notice.stop_at(0), expected=False)
        async with node.worker().preemption(()) as notice, node.worker().steps() as steps:
            await steps.report()
            await eventually(lambda: notice._returning, expected=False)
            if await inside.wait() == 0:
                notice.give("by the script")
            await asyncio.sleep(stage.rng.choice((0.0, 0.3)))
            step = 1
            while not await notice.stop_at(step):
                await asyncio.sleep(0.1)
                step += 1
            return step

    same(len(set(await asyncio.gather(*(stage.start(train(node)) for node in nodes)))), 1)


async def runs_under_one_name(stage: Stage) -> None:
    """Each command of a launch script with a constant id runs once on each node, however far one node is ahead of the other."""

    async def launch(client: Client, name: str) -> None:
        for program in ("prepare", "train", "evaluate"):
            job, command = client.rendezvous(stage.name), f"allocation {program} {name}"
            async with job.participant(
                name, job_settings(2, 2, {}), ttl=TTL_S, disconnect_grace=TTL_S, command=command
            ) as node:
                agent = NodeAgent(node)
                with suppress(errors.JobClosedError):
                    await agent.next_round()
                same(node.round and node.round.number, 1)
                same(await agent.finish(), expected=True)
                await asyncio.sleep(stage.rng.choice((0.0, 0.7)))

    await asyncio.gather(stage.start(launch(stage.client, "a")), stage.start(launch(stage.other, "b")))
