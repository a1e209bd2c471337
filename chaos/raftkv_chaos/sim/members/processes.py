"""The callers of raftkv._cluster.membership.decide. Each may be paused between an observation and its action."""

from raftkv._cluster.membership import Action, Answer, Quorum, WithData, WithoutData, decide
from raftkv_chaos.sim.members.world import Disk, Host, Process, State, World, first_state


def serve(world: World, host: Host, *, accepts_majority: bool) -> Process:
    """`raftkv serve --initial-cluster-state auto` under a supervisor."""
    while True:
        yield
        if host.disk is None:
            yield from _first_start(world, host, accepts_majority=accepts_majority)
        disk = host.data
        host.listens = not disk.damaged
        while host.listens and not _is_removed(world, host):
            if host.quorum:
                disk.instance = host.instance
            yield
        world.close(host)
        confirming = filter(None, (world.read(host, name) for name in host.listed))
        seen = WithData(
            own=str(disk.node_id),
            listed=set(host.listed),
            removed=not disk.damaged,
            started_anew=disk.instance != host.instance,
            others=[Quorum(set(map(str, each.data.state.members))) for each in confirming],
        )
        if decide(seen).action is Action.SET_ASIDE:
            world.give_up_data(host, "a removed member starts anew")
            host.was_member = True
        else:
            host.exits += 1
            yield


def _is_removed(world: World, host: Host) -> bool:
    own = host.data
    others = [] if host.quorum else [world.reach(host, each.name) for each in own.state.members.values()]
    disks = [own, *(each.disk for each in others if each is not None and each.disk is not None)]
    return any(own.node_id in each.state.removed and (each is own or own.accepts(each)) for each in disks)


def _first_start(world: World, host: Host, *, accepts_majority: bool) -> Process:
    """As raftkv.server.node.formation."""
    host.listens, changed_at = True, world.now
    answers: dict[str, Answer] = {}
    while True:
        reached = {name: other for name in host.listed if (other := world.reach(host, name)) and other is not host}
        states = {name: each.disk.state if each.disk else first_state(each.listed) for name, each in reached.items()}
        before, answers = answers, {name: _answer(host, each, states[name]) for name, each in reached.items()}
        yield
        if answers.keys() != before.keys():
            changed_at = world.now
        decision = decide(
            WithoutData(
                size=len(host.listed),
                answers=answers,
                accepts_majority=accepts_majority,
                was_member=host.was_member,
                unchanged_s=world.now - changed_at,
            )
        )
        if decision.action is Action.FORM:
            world.note("first start", host.name)
            host.disk = Disk(host.listed, ord(host.name), next(world.numbers), first_state(host.listed))
            return
        if decision.action is Action.JOIN:
            host.listens = False
            yield from _join(world, host, sorted(states[decision.member].names()))
            return


def _answer(host: Host, other: Host, state: State) -> Answer:
    own = state.members.get(ord(host.name))
    return Answer(
        other.disk.node_id if other.disk else ord(other.name),
        same_cluster=(other.disk.cluster if other.disk else other.listed) == host.listed,
        has_data=other.disk is not None,
        started=any(each.directory for each in state.members.values()),
        expects=own is not None and not own.directory,
    )


def _join(world: World, host: Host, names: list[str]) -> Process:
    """As raftkv.server.node.rejoining."""
    while host.disk is None:
        yield
        if (through := world.read(host, world.rng.choice(names))) is None:
            continue
        state = through.data.state
        if (own := state.id_of(host.name)) is None:
            world.add(through, host.name)
        elif state.members[own].votes:
            world.remove(through, own)
        else:
            world.note("join", host.name)
            host.disk = Disk(through.data.cluster, own, next(world.numbers), State(state.members, position=-1))


def _local_state(world: World, host: Host) -> State | None:
    responds = world.reach(host, host.name) is not None and host.disk is not None and host.disk.state.position >= 0
    return host.data.state if responds else None


def reconcile(world: World, host: Host) -> Process:
    """As raftkv.embed.reconciler."""
    silent_since: dict[str, float] = {}
    while True:
        yield
        if (state := _local_state(world, host)) is None:
            continue
        if host.quorum:
            host.retired &= state.names()
        silent = [each for each in state.names() - set(host.listed) if world.reach(host, each) is not world.hosts[each]]
        silent_since = {each: silent_since.get(each, world.now) for each in silent}
        seen = WithData(
            own=host.name,
            listed=set(host.listed),
            retired=host.retired,
            members=state.names(),
            silent_s={each: world.now - since for each, since in silent_since.items()},
            without_quorum_s=None if host.quorum else 0.0,
        )
        yield
        if (decision := decide(seen)).action is Action.REMOVE:
            world.note("a retired member is removed", decision.member)
            world.remove(host, state.id_of(decision.member))


class Keeper:
    """As raftkv.embed.keeper, but it takes its own pauses for silence of the member, which must do no harm either."""

    def __init__(self, world: World, host: Host) -> None:
        self._world, self._host = world, host
        self._responded_at, self._restarts = world.now, 0

    def keep(self) -> Process:
        """The next run of the job is always waiting."""
        world, host = self._world, self._host
        while True:
            if (local := _local_state(world, host)) is not None:
                self._responded_at, self._restarts, host.exits = world.now, 0, 0
            yield
            if local is not None and not local.ended and host.quorum:
                continue
            decision = decide(self._observe(local))
            yield
            if decision.action is Action.REMOVE:
                for through in self._others()[:1]:
                    world.remove(through, through.data.state.id_of(host.name))
            elif decision.action is not Action.WAIT:
                yield from self._restart(local)

    def _restart(self, local: State | None) -> Process:
        world, host = self._world, self._host
        world.stop_server(host)
        yield
        decision = decide(self._observe(local))
        yield
        if decision.action in {Action.DELETE, Action.SET_ASIDE}:
            host.was_member = decision.action is Action.SET_ASIDE
            world.give_up_data(host, decision.reason)
        world.note("restart", host.name)
        self._responded_at, self._restarts, host.exits = world.now, self._restarts + 1, 0
        host.instance, host.server = next(world.numbers), serve(world, host, accepts_majority=True)

    def _others(self) -> list[Host]:
        reached = (self._world.read(self._host, name) for name in self._host.listed if name != self._host.name)
        return list(dict.fromkeys(filter(None, reached)))

    def _observe(self, local: State | None) -> WithData:
        return WithData(
            own=self._host.name,
            listed=set(self._host.listed),
            history=local.history if local else "",
            ended=local is not None and local.ended,
            failures=self._host.exits,
            restarts=self._restarts,
            silent_s={} if local else {self._host.name: self._world.now - self._responded_at},
            others=[Quorum(each.data.state.names(), each.data.state.history) for each in self._others()],
        )
