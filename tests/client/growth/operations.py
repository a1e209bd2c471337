"""The table of the growth test. Each row gets a client and a new name, and deletes what it has stored.

Rows are written for `Client`. `AsAsync` runs them on `BlockingClient`.
"""

from contextlib import aclosing, suppress

from raftkv.client import Client, Put, Watchdog
from raftkv.client.jobs.settings import job_settings
from raftkv.client.transport.method import RANGE
from raftkv.errors import JobClosedError, LostError, NotAcquiredError, RequestError, WaitCancelledError
from raftkv.pb import rpc
from raftkv.pb.update import Change


class AsAsync:
    """Gives an object of the blocking client the syntax of asyncio. It never suspends."""

    def __init__(self, inner):
        self._inner = inner

    def __getattr__(self, name):
        return adapted(getattr(self._inner, "close" if name == "aclose" else name))

    def __call__(self, *arguments, **options):
        return AsAsync(self._inner(*arguments, **options))

    def __await__(self):
        yield from ()
        return adapted(self._inner)

    def __enter__(self):
        return adapted(self._inner.__enter__())

    def __exit__(self, *error):
        return self._inner.__exit__(*error)

    async def __aenter__(self):
        return self.__enter__()

    async def __aexit__(self, *error):
        return self.__exit__(*error)

    async def __anext__(self):
        return next(self._inner)


def adapted(value):
    return AsAsync(value) if callable(value) or type(value).__name__.startswith("Blocking") else value


async def first(stream):
    async with aclosing(stream):
        return await anext(stream)


def ignore(*_):
    pass


async def keys(client, name):
    await client.put_if_absent(name, "a")
    await client.replace(name, "b", expected="a")
    await client.put(name, "1")
    await client.txn(success=[Put(name, "2")])
    await client.update([Change(kind=Change.ADD, key=name.encode(), amount=1)])
    await client.get(name)
    await client.range(name, prefix=True)
    await client.call(RANGE, rpc.RangeRequest(key=name.encode()))
    await first(client.range_stream(name))
    await client.compact((await client.delete(name)).header.revision)


async def maintenance(client, _):
    client.on_connection_change(ignore)()
    await client.healthy()
    await client.hash_kv()
    await client.alarms()
    await client.alarm_disarm()
    await client.sync_endpoints()
    await client.move_leader((await client.status()).leader)
    await first(client.snapshot())
    await client.defragment()


async def rejected_changes(client, _):
    """Success would change the cluster for all other rows."""
    await client.members()
    for change in (
        lambda: client.member_add(["no URL"]),
        lambda: client.member_promote(1),
        lambda: client.member_update(1, ["no URL"]),
        lambda: client.member_remove(1),
        lambda: client.downgrade(rpc.DowngradeRequest.VALIDATE, "1.0"),
        client.auth_enable,
    ):
        with suppress(RequestError):
            await change()


async def users(client, name):
    await client.user_add(name, "a")
    await client.user_change_password(name, "b")
    await client.role_add(name)
    await client.role_grant_permission(name, "read", name)
    await client.user_grant_role(name, name)
    await client.user_get(name)
    await client.role_get(name)
    await client.users()
    await client.roles()
    await client.user_revoke_role(name, name)
    await client.role_revoke_permission(name, name)
    await client.role_delete(name)
    await client.user_delete(name)
    await client.auth_status()
    await client.auth_disable()


async def quotas(client, name):
    await client.quota_set(name, max_keys=1)
    await client.quota_get(name)
    await client.quotas()
    await client.quota_remove(name)


async def plain_leases(client, _):
    lease = await client.lease_grant(600)
    await client.lease_keep_alive(lease)
    await client.lease_time_to_live(lease)
    await client.leases()
    await client.lease_revoke(lease)


async def held_leases(client, name):
    async with client.lease(600) as lease:
        lease.observe(ignore)
        lease.check()
        await client.put(name, "", lease=lease.id)
    async with client.adopt_lease(await client.lease_grant(600), revoke=True):
        pass


async def watches(client, name):
    async with client.watch(name) as watch:
        await client.put(name, "")
        await watch.next()
        await client.delete(name)
        await first(watch.events())
        watch.request_progress()


async def caches(client, name):
    async with client.tree_cache(name) as cache, client.live_config(name, {"n": 1, "on": True}) as config:
        config.on_change(ignore)
        await cache.wait_for((await client.put(name + "n", "2")).header.revision)
        await first(cache.changes())
        await first(cache.diffs())
        for read in (cache.get, cache.entry, config.get_int, config.get_float, config.get_json):
            read("n")
        for read in (cache.snapshot, cache.items, cache.values, config.items, config.values):
            read()
        config.get_bool("on")
    await client.delete(name, prefix=True)


async def locks(client, name):
    both = client.read_write_lock(name)
    for lock in (client.lock(name), client.semaphore(name, 1), both.read(), both.write()):
        async with lock:
            await lock.locked()
    await lock.contenders()
    held = await lock.acquire()
    held.ended.add_callback(ignore)
    with held.working():
        held.check()
        held.token.encode()
        await held.txn()
        await held.verify()
        await client.verify(held.token)
    await lock.release()
    await held.ended.wait()


async def slots(client, name):
    semaphore = client.semaphore(name, 1, count=2, label="job")
    await semaphore.set_limit(2)
    async with semaphore:
        await semaphore.get_limit()
    await semaphore.set_limit(None)


async def failed_waits(client, name):
    semaphore = client.semaphore(name, 1)
    async with semaphore:
        with suppress(NotAcquiredError):
            await semaphore.acquire(blocking=False)
        with suppress(TimeoutError):
            await semaphore.acquire(timeout=0.005)
        semaphore.cancel()
        with suppress(WaitCancelledError):
            await semaphore.acquire()


async def shared_object(client, _):
    """One object for all tasks, which release one hold and lose another."""
    lock = vars(client).setdefault("shared_lock", client.lock("shared"))
    await lock.acquire()
    await lock.release()
    with suppress(LostError):
        async with lock as held:
            await client.delete(held.key)
            await held.txn()


async def elections(client, name):
    async def lead(_):
        pass

    watchdog = Watchdog(600)
    watchdog.feed()
    election = client.election(name)
    async with election.campaign(healthy=watchdog) as leadership:
        await leadership.proclaim("a")
        await election.leader()
        await first(election.observe())
        await leadership.resign()
    await election.contenders()
    work = lead if isinstance(client, Client) else ignore
    await client.elect(name, work)
    await client.leader_only(name)(work)()
    async with client.elector(name, on_started_leading=work) as elector:
        await first(election.observe())
        with elector.working():
            pass


async def parties(client, name):
    party = client.party(name)
    async with party.join() as seat, party.observer() as observer, party.register() as registration:
        await seat.update("a")
        await registration.update("b")
        await party.members()
        await first(party.watch())
        await first(observer.diffs())
        await observer.close()
        await registration.stop()


async def queues(client, name):
    queue = client.queue(name, max_attempts=1)
    await queue.put("a")
    await (await queue.claim()).failed()
    await queue.requeue(*await queue.dead_letters())
    async with queue.take():
        await queue.size()
        await queue.qsize()
    await queue.put_all(["b", "c", "d"], ids=["b", "c", "d"])
    await queue.get()
    await (await queue.claim()).done(success=[Put(name, "")])
    await client.delete(name)
    await (await queue.claim()).failed()
    (letter,) = await queue.dead_letters()
    await queue.failure(letter)
    await queue.remove(letter)


async def barriers_and_counters(client, name):
    await client.barrier(name).hold()
    await client.barrier(name).release()
    await client.barrier(name).wait()
    await client.counter(name).add()
    await client.counter(name).get()
    await client.delete(name)


async def double_barriers(client, name):
    async with client.double_barrier(name, 1):
        pass


async def jobs(client, name):
    job = client.rendezvous(name)
    async with job.participant("node", job_settings(1, 1, {})) as node:
        node.observe(ignore)
        await node.next_round()
        await node.until(lambda _: True)
        await node.barrier("barrier")
        await node.progress(1)
        await node.announce(1, "folder")
        await work_in_job(client.job(node.worker().place))
        await job.discard(1)
        await job.config.set("a", "b")
        await first(job.config.watch())
        await job.config.get("a")
        await job.config.all()
        await job.config.delete("a")
        await first(job.watch())
        await first(job.watch_steps())
        for read in (job.status, job.history, job.world, job.checkpoints, job.latest, job.steps, client.jobs, client.steps):
            await read()
        await node.succeed()
    await job.remove()


async def work_in_job(worker):
    worker.place.environment()
    async with worker.steps() as steps, worker.preemption(signals=()) as preemption, worker.handover():
        with steps.paused(), steps.restoring(), steps.saving():
            steps.done(1)
        await steps.report()
        await preemption.stop_at(1)
    await worker.limit_sizes([1])
    await worker.barrier("workers")
    await worker.progress(2)
    await worker.announce(2, "folder")
    await worker.flush()
    await worker.latest()
    await worker.discard(2)


async def disturbed_jobs(client, name):
    job = client.rendezvous(name)
    await job.require_fit("node", "")
    async with job.participant("node", job_settings(1, 1, {})) as node:
        await node.next_round()
        await job.barrier("barrier", node="node", nodes=["node"])
        await job.barriers()
        await job.cancel_barrier("barrier")
        await job.exclude("other")
        await job.readmit("other")
        await job.preempt()
        await node.preempt()
        await node.acknowledge_preemption(1)
        async with node.worker().preemption(signals=()) as preemption:
            preemption.give("notice")
        await node.fail()
        await job.close()
        with suppress(JobClosedError):
            await node.round_over()
    await job.reopen()
    await job.close()
    await job.remove()


CALLS = [keys, maintenance, rejected_changes, users, quotas, plain_leases, barriers_and_counters]
STREAMS = [held_leases, watches, caches, jobs, disturbed_jobs]
HOLDS = [locks, slots, failed_waits, shared_object, elections, parties, queues, double_barriers]
TABLE = [*CALLS, *STREAMS, *HOLDS]
