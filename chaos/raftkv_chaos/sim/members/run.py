"""One seed: a deployment, its faults and changes, and then a time without any, after which the members must be those of the list.

Faults leave out the cases in which the docs promise nothing: most disks are lost, or a majority that is allowed to form a cluster has
no data. Where it is not allowed, a run may end with the loss of all disks but one.
"""

import random
from collections.abc import Callable

from raftkv._cluster.membership import ABSENT_S, SILENT_S, STRAGGLER_S
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.members.processes import Keeper, reconcile, serve
from raftkv_chaos.sim.members.world import TICK_S, Disk, Host, Record, State, World, first_state

NAMES = "abcdefg"
KINDS = CHART, COPIES, JOB = "chart", "copies", "job"
FAULTS = 12
TIMEOUTS_S = (0.0, STRAGGLER_S, ABSENT_S, SILENT_S, 3 * SILENT_S)
"""The last is that of a member which stays silent after a restart."""
RECOVERY_S = 2000.0


def run_seed(seed: int) -> World:
    """Raises ViolationError, with the events of the run as a note."""
    run = _Run(KINDS[seed % len(KINDS)], random.Random(f"raftkv-chaos members {seed}"))
    try:
        run.simulate()
    except ViolationError as error:
        error.add_note("\n".join([f"seed {seed}", *run.world.log]))
        raise
    return run.world


class _Run:
    def __init__(self, kind: str, rng: random.Random) -> None:
        self.world = World(NAMES, rng)
        self._kind, self._rng = kind, rng
        self._listed = NAMES[: rng.choice((1, 3, 5) if kind == CHART else (3, 3, 5))]
        self._accepts_majority = kind == JOB or (kind == COPIES and rng.random() < 1 / 2)
        self._starts_at = {name: self._length_s() * rng.randrange(2) for name in self._listed}

    def simulate(self) -> None:
        special: dict[str, list[Callable[[], None]]] = {
            CHART: [self._scale_up, self._scale_down, self._restore],
            COPIES: [self._replace_copy],
            JOB: [self._end_run, self._damage, self._bring_earlier_data],
        }
        faults = [self._pause, self._pause, self._reboot, self._cut, self._stale_name, self._lose_disk, *special[self._kind]]
        self.world.note(self._kind, self._listed)
        for fault in self._rng.choices(self._rng.sample(faults, 5), k=FAULTS):
            self._pass(self._rng.expovariate(1 / self._rng.choice((2, 25))))
            fault()
        self._recover()
        if not self._accepts_majority:
            self._lose_most_disks()

    # --- time

    def _length_s(self) -> float:
        if self._rng.random() < 1 / 4:
            return self._rng.uniform(0, 2 * SILENT_S)
        return abs(self._rng.choice(TIMEOUTS_S) + self._rng.uniform(-2, 2))

    def _pass(self, seconds: float) -> None:
        world = self.world
        for _ in range(round(seconds / TICK_S)):
            world.now += TICK_S
            for name in [name for name, at in self._starts_at.items() if at <= world.now]:
                self._start(world.hosts[name])
            world.replicate()
            for host in world.hosts.values():
                if host.server is not None and host.server_wakes_at <= world.now:
                    next(host.server)
                if host.owner is not None and host.owner_wakes_at <= world.now:
                    next(host.owner)

    def _recover(self) -> None:
        deadline = self.world.now + RECOVERY_S
        while not self._is_whole():
            if self.world.now > deadline and self._has_joined_a_lost_run():
                self._delete_folders("folders deleted by the user")
                deadline += RECOVERY_S
            elif self.world.now > deadline:
                raise ViolationError("recovery", f"the members do not become {self._listed}: {self.world.latest}")
            self._pass(TICK_S)

    def _has_joined_a_lost_run(self) -> bool:
        """Members of a run that has not begun were added to another one, which went away before it sent them its data. Only silence
        shows that, so they wait, and the agents fail and name the folders.
        """
        return self.world.latest is None and any(each.disk and each.disk.state.position < 0 for each in self._hosts())

    def _is_whole(self) -> bool:
        latest, hosts = self.world.latest, self._hosts()
        if latest is None or self._starts_at or latest.names() != set(self._listed):
            return False
        return all(each.quorum and each.data.state is latest and each.data.belongs_to(latest) for each in hosts)

    # --- hosts

    def _hosts(self) -> list[Host]:
        return [self.world.hosts[name] for name in self._listed]

    def _some(self) -> list[Host]:
        return self._rng.sample(self._hosts(), self._rng.randint(1, len(self._listed)))

    def _start(self, host: Host) -> None:
        """With the present list."""
        self._stop(host)
        self.world.note("start", host.name)
        host.retired = {*host.retired, *host.listed} - set(self._listed) if host.disk else set()
        host.listed, host.instance, host.exits = self._listed, next(self.world.numbers), 0
        host.server = serve(self.world, host, accepts_majority=self._accepts_majority)
        if self._kind != CHART:
            host.owner = Keeper(self.world, host).keep() if self._kind == JOB else reconcile(self.world, host)

    def _stop(self, host: Host) -> None:
        self.world.stop_server(host)
        self._starts_at.pop(host.name, None)
        host.owner, host.owner_wakes_at = None, 0.0

    def _start_later(self, hosts: list[Host]) -> None:
        for host in hosts:
            self._starts_at[host.name] = self.world.now + self._length_s()

    # --- faults

    def _pause(self) -> None:
        until, (servers, owners) = self.world.now + self._length_s(), self._rng.choice(((1, 0), (0, 1), (1, 1)))
        for host in self._some():
            host.server_wakes_at = servers * (until + self._rng.random())
            host.owner_wakes_at = owners * (until + self._rng.random())
            self.world.note(
                "pause", f"{host.name}: server until {host.server_wakes_at:.1f}, owner until {host.owner_wakes_at:.1f}"
            )

    def _reboot(self) -> None:
        for host in self._some():
            self.world.note("reboot", host.name)
            self._stop(host)
            self._start_later([host])

    def _cut(self) -> None:
        host = self._rng.choice(self._hosts())
        host.cut_until = self.world.now + self._length_s()
        self.world.note("cut", f"{host.name} until {host.cut_until:.1f}")

    def _stale_name(self) -> None:
        """For some hosts, one name leads nowhere, to another member, or to a member of a run that overlaps with this one."""
        name, target = self._rng.choice(self._listed), self._rng.choice([None, *self._hosts()])
        if self._kind == JOB and self._rng.random() < 1 / 2:
            self._recover()
            others = {each: Host(each, self._listed, disk=disk, listens=True) for each, disk in self._earlier_disks().items()}
            target = others[name]
            target.quorum = list(others.values())
            self.world.note("overlapping run")
        until = self.world.now + self._length_s()
        self.world.stale = {(each.name, name): (target, until) for each in self._some() if each.name != name}
        self.world.note("stale name", f"{list(self.world.stale)} to {target and target.name} until {until:.1f}")

    def _earlier_disks(self) -> dict[str, Disk]:
        """Of another run with the same list, and therefore with the same ids."""
        members = {ord(name): Record(name, votes=True, directory=next(self.world.numbers)) for name in self._listed}
        state = State(members, position=1, history=f"earlier {next(self.world.numbers)}")
        return {each.name: Disk(self._listed, node_id, each.directory, state) for node_id, each in members.items()}

    def _take_dispensable(self, fault: str) -> Host | None:
        """Stops a host whose disk the cluster can do without."""
        host, latest = self._rng.choice(self._hosts()), self.world.latest
        if latest is None or host.disk is None or latest.names() != set(self._listed):
            return None
        disks = [each.disk for each in self._hosts() if each is not host and each.disk and each.disk.belongs_to(latest)]
        if self._accepts_majority:
            disks = [each for each in disks if host.disk.belongs_to(each.state)]
        kept = {each.node_id for each in disks if not each.damaged}
        if not latest.is_quorum(kept) or 2 * len(kept) <= len(self._listed):
            return None
        self.world.note(fault, host.name)
        self._stop(host)
        self._start_later([host])
        return host

    def _lose_disk(self) -> None:
        if host := self._take_dispensable("lost disk"):
            host.disk, host.was_member = None, False

    def _damage(self) -> None:
        if host := self._take_dispensable("damaged disk"):
            host.data.damaged = True

    def _bring_earlier_data(self) -> None:
        if host := self._take_dispensable("data of an earlier run"):
            host.disk = disk = self._earlier_disks()[host.name]
            if (replaced := ord(self._rng.choice(NAMES))) != disk.node_id:  # in that run; this one may use the id again
                disk.state = disk.state._replace(removed=frozenset({replaced}))

    def _lose_most_disks(self) -> None:
        self.world.note("most disks lost")
        for host in self._rng.sample(self._hosts(), len(self._listed) - 1):
            self._stop(host)
            host.disk, host.was_member = None, False
            self._start(host)
        self._pause()
        self._pass(2 * ABSENT_S)

    # --- what users do

    def _change_list(self, event: str, listed: str) -> None:
        """Each host gets it when it starts next."""
        self._listed = "".join(sorted(listed))
        self.world.note(event, self._listed)
        self._start_later(self._hosts())

    def _scale_up(self) -> None:
        self._recover()
        self._reboot()
        self._change_list("scale up", NAMES[: len(self._listed) + 2])

    def _scale_down(self) -> None:
        """The removed pods run on for a while, and keep their volumes."""
        self._recover()
        first, leaving = self.world.hosts[NAMES[0]], self._hosts()[1:][-2:]
        for host in leaving:
            while (node_id := first.data.state.id_of(host.name)) is not None:
                self.world.remove(first, node_id)
                self._pass(TICK_S)
        self._pass(self._length_s())
        for host in leaving:
            self._stop(host)
        self._change_list("scale down", self._listed[: len(self._listed) - len(leaving)])

    def _delete_folders(self, event: str) -> None:
        self.world.note(event)
        for host in self.world.hosts.values():
            self._stop(host)
            host.disk, host.was_member = None, False
        self._start_later(self._hosts())

    def _restore(self) -> None:
        """Into one pod at first. The user follows the remedy later, for a majority."""
        world, write = self.world, next(self.world.numbers)
        self._delete_folders("restore")
        world.latest = backup = first_state(self._listed)._replace(write=write)
        for host in self._hosts()[: len(self._listed) // 2 + 1]:
            self._stop(host)
            host.disk = Disk(f"backup {write}", ord(host.name), next(world.numbers), backup)
            self._start_later([host])
            self._pass(self._length_s())

    def _replace_copy(self) -> None:
        """The new copy comes before or after the end of the old one."""
        self._recover()
        old, new = self._rng.choice(self._hosts()), self._rng.choice([each for each in NAMES if each not in self._listed])
        self.world.hosts[new].disk = None
        if self._rng.random() < 1 / 2:
            self._change_list("added copy", self._listed + new)
            self._recover()
        self._stop(old)
        self._change_list("retired copy", "".join({*self._listed, new} - {old.name}))

    def _end_run(self) -> None:
        self._recover()
        first = self._hosts()[0]
        self.world.note("end of the run")
        self.world.commit(first, first.data.state._replace(ended=True))
        self.world.latest = None
