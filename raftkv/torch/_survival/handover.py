"""The state of a worker that stays: copied when its world ends, and sent to the workers of the next world that lack it.

    training --world ends--> copy in host memory --next world--> sent to those that lag --> loaded by all --> training

The copy (transfer.py) is independent of the model, so the program may build that anew, and DDP may overwrite it with the weights of rank 0. A worker
drops its copy only when it has loaded a state, so a failure during the transfer loses nothing.
"""

import os
import weakref
import zlib
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, ClassVar, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn import Module
from torch.optim import Optimizer

from raftkv._runtime.log_line import log_line
from raftkv.client.jobs.blocking import BlockingHandover
from raftkv.client.jobs.worker import place_from
from raftkv.errors import RaftKVError, RoundOverError
from raftkv.torch._loop.agreement import world_rank, world_size
from raftkv.torch._loop.devices import device_selector
from raftkv.torch._loop.digests import verify
from raftkv.torch._loop.generators import States, continued, get_states
from raftkv.torch._loop.program import log
from raftkv.torch._loop.state import State, holders_of, keys_of, labelled, load_state_dicts, parts_of, state_dicts
from raftkv.torch._loop.torch_private import forget_step
from raftkv.torch._loop.training import TrainingRun
from raftkv.torch._loop.verified_state import verifiable
from raftkv.torch._survival.abort_window import AbortWindow
from raftkv.torch._survival.finished_step import NotWholeError, WholeState
from raftkv.torch._survival.transfer import Copy, Label
from raftkv.training.manifest import Manifest


class _Watched(NamedTuple):
    whole: WholeState
    state: State
    parts: list[object]
    reset: Callable[[], None]
    label_of: Callable[[int], Label]


class KeptState:
    """Of one worker, through all of its worlds. loop_survivors.py calls `restore`, `watch` and `unwatch`; worlds.py the rest."""

    current: ClassVar[KeptState | None] = None
    """Set while a function of `in_each_world` runs under an agent."""

    def __init__(self, stop_staying: Callable[[], None] = lambda: None) -> None:
        self.stop_staying = stop_staying
        """Makes this process end with its world."""
        self.worlds = 0
        """That this process has begun."""
        self.loops: weakref.WeakSet[Generator[int]] = weakref.WeakSet()
        """Those of `checkpoint.steps`."""
        self.window = AbortWindow()
        """Of the current world."""
        self.select_device: Callable[[], None] = lambda: None
        """Selects the GPU of the latest training."""
        self._handover: BlockingHandover
        self._copy: Copy | None = None
        self._restored = False
        """Whether the current training has begun to load the copy. They have tensors in common then."""
        self._watched: _Watched | None = None
        self._sealed = False
        self._trained: list[weakref.ref[Any]] = []
        """The objects that earlier worlds have trained or begun to receive, and that no training has loaded since."""
        self._has_loaded = False
        """Whether a training of this world has got as far as its loop."""
        self._overwritten = False
        """Whether DDP may have copied the trained weights of another worker to this one, in a world that ended before that."""
        self._continued_later: set[tuple[str, str]] = set()
        """The same for later trainings of the program: survivors have had their states, and this worker has not loaded them yet."""
        self._drawn: dict[int, States] = {}
        """The global generators after the last finished step, by this worker's rank."""
        self.generators: States = {}
        """After `restore`: the states with which this rank's global generators should continue."""
        self._remembered: dict[tuple[str, str], Any] = {}

    def remembered[Result](self, run: TrainingRun, compute: Callable[[], Result]) -> Result:
        """Computes a value when this process reaches a training for the first time, and returns it in each world."""
        if (training := (run.training.folder, run.training.name)) not in self._remembered:
            self._remembered[training] = compute()
        result: Result = self._remembered[training]
        return result

    def begin_world(self, handover: BlockingHandover) -> None:
        """Before the program's function is called."""
        self.worlds += 1
        self.window = AbortWindow()
        self._handover, self._sealed, self._restored, self._has_loaded = handover, False, False, False

    def restore(self, run: TrainingRun, state: State, saved: Manifest | None) -> Label | None:
        """Loads the furthest state of the survivors, unless the checkpoint is further. A collective call.

        Raises:
            RaftKVError: There is neither, and a worker may have weights that an earlier world has trained.
        """
        self.select_device = device_selector()
        self._drop_if_changed()
        training = run.training.folder, run.training.name
        mine = self._counting_label(), _layout(state), self._is_trained(state) or training in self._continued_later
        labels, layouts, trained = zip(*_gathered(mine), strict=True)
        best: Label | None = max(filter(None, labels), default=None)
        if best is not None and best.training != training:
            self._continued_later.add(best.training)
            best = None  # the copies are those of a later training of the program
        elif best is not None and set(layouts) != {best.layout}:
            log("WARNING: the workers have different states, so none can get that of a survivor")
            best = self._copy = None
        elif best is None or (saved is not None and best.step < saved.step):
            best = self._copy = None
        if best is None:
            if saved is None and any(trained):  # on all workers, because DDP has copied the weights of rank 0 to them
                raise RaftKVError(
                    "the training must start from nothing, but the workers may have trained weights, so new processes replace them."
                    " To avoid that, build the model inside the function of in_each_world"
                )
            return None
        if saved is None:  # otherwise the section has begun, and beginning it again would wait for two heartbeats
            run.section(run.steps.restoring())
        sources = [rank for rank, label in enumerate(labels) if label == best]
        lagging = [rank for rank, label in enumerate(labels) if label != best]
        for place, rank in enumerate(lagging):
            source = sources[place % len(sources)]
            if rank == world_rank():
                self._trained += map(weakref.ref, _parts(state))
                received = Copy.receive(best, source, state)
                self._check_not_aborted()
                self._copy = received
            elif source == world_rank() and self._copy is not None:
                self._copy.send(rank)
        assert self._copy is not None, "each worker is a source, or has received"
        self.generators = continued(self._copy.generators, best.step)
        self._restored = True
        _load_and_verify(state, self._copy)
        instead = "" if saved is None else " instead"
        log(f"continuing after step {best.step} from memory{instead}: {len(sources)} of {len(labels)} workers had that state")
        return best

    def watch(self, run: TrainingRun, state: State) -> WholeState:
        """The training has loaded its state, and goes on after `run.step`. It reports each step to the result. A collective call.

        Raises:
            RaftKVError: The state came from the memory of a single worker, and each rank has keys of its own.
        """
        self.unwatch()
        parts = _parts(state)
        loaded = set(map(id, parts))
        self._trained = [each for each in self._trained if each() is not None and id(each()) not in loaded]
        self._has_loaded, self._overwritten = True, False
        whole = WholeState(partial(self._capture, state), holders_of(state))
        token, first, workers, layout = run.client.job().place.token, run.first_job_step, world_size(), _layout(state)
        training = run.training.folder, run.training.name
        self._continued_later.discard(training)
        self._watched = _Watched(
            whole, state, parts, _modes_as_now(state), lambda step: Label(token, first + step, step, training, workers, layout)
        )
        if len(set(_gathered(0 if whole.obstacle else _checksum(keys_of(state_dicts(state)))))) > 1:
            if self._restored and self._copy is not None and self._copy.label.workers == 1:
                raise RaftKVError("the state has keys that depend on the rank, so it does not fit a world of another size")
            whole.obstacle = "the keys of the state differ between the workers"
        whole.step_done(run.step)
        if whole.obstacle:
            log(f"{whole.obstacle}, so after a failure the workers load the last checkpoint")
        if self._restored:
            self._copy, self._restored = None, False
        if self._sealed:
            whole.seal()
        return whole

    def unwatch(self) -> None:
        """The state is not needed any more."""
        watched, self._watched = self._watched, None
        if watched is not None:
            watched.whole.close()

    def seal(self) -> None:
        """The world has ended, so no optimizer may begin a step. Any thread may call this."""
        self._sealed = True
        if (watched := self._watched) is not None:
            watched.whole.seal()

    def end_loops(self) -> None:
        """An exception has ended the function, and keeps its frames. With the heartbeats of an open loop the worker would seem hung."""
        for loop in list(self.loops):
            loop.close()

    def keep(self) -> None:
        """Copies the state of the training that has ended, if it is whole and its offer was not rejected. Idempotent."""
        if self._copy is None and (watched := self._watched) is not None:
            self._copy = _from_last_step(watched, partial(Copy.of, state=watched.state, optimizers=watched.whole.optimizers))
            if self._copy is not None:
                self._copy.generators = self._drawn
        elif self._copy is not None and self._restored:  # the world has ended before its first step
            self._copy, self._restored = self._copy.cloned(), False
        self._release()

    def offer(self) -> None:
        """Reports the last finished step to the cluster. It need not be copied yet, so the next world can form during the copying."""
        self._drop_if_changed()
        label = None if self._copy is None else self._copy.label
        if label is None and self._watched is not None:
            label = _from_last_step(self._watched, lambda label, _: label)
        if label is None or not self._handover.offer(label.job_step, label.origin):
            self._copy = None
            self._release()
            self._handover.decline()

    def _drop_if_changed(self) -> None:
        if self._copy is not None and not self._copy.is_intact:
            _say_no_state("the program has changed the state of its optimizer outside checkpoint.steps")
            self._copy = None

    def _release(self) -> None:
        self._overwritten |= not self._has_loaded and dist.is_initialized() and place_from().restarts > 0
        if (watched := self._watched) is not None:
            self._trained += map(weakref.ref, watched.parts)
            watched.reset()
            self.unwatch()

    def _counting_label(self) -> Label | None:
        """The cluster knows the furthest offer. The workers compare their labels as well, because that worker may have died since."""
        if self._copy is None or (furthest := self._handover.furthest()) is None:
            return None
        label = self._copy.label
        return label if (label.origin, label.job_step) <= (furthest.origin, furthest.step) else None

    def _is_trained(self, state: State) -> bool:
        trained = {id(each()) for each in self._trained}
        return self._overwritten or any(id(part) in trained for part in _parts(state))

    def _capture(self, state: State) -> State:
        self._check_not_aborted()
        values = state_dicts(state)
        self._drawn = {world_rank(): get_states()}
        return values

    def _check_not_aborted(self) -> None:
        """An aborted collective of NCCL raises nothing, and leaves arbitrary values. `seal` comes before the abort."""
        if torch.cuda.is_initialized():
            torch.cuda.current_stream().synchronize()
            if self._sealed:
                raise RoundOverError("the round has ended, so the results of its last collectives do not count")


def _load_and_verify(state: State, copy: Copy) -> None:
    load_state_dicts(state, copy.values())
    checked = verifiable(state)
    verify(copy.digests.below(checked), labelled(checked, state_dicts(checked)), alone=True)


def _from_last_step[Result](watched: _Watched, make: Callable[[Label, State], Result]) -> Result | None:
    """Returns None, and prints the reason, if the state is not whole."""
    try:
        with watched.whole.held() as last:
            return make(watched.label_of(last.step), last.state)
    except NotWholeError as error:
        _say_no_state(str(error))
        return None


def _say_no_state(reason: str) -> None:
    log_line(f"rank {os.environ['RANK']} has no state for the next world: {reason}")


def _gathered(mine: Any) -> list[Any]:
    if not dist.is_initialized():
        return [mine]
    everyone = [None] * world_size()
    dist.all_gather_object(everyone, mine)
    return everyone


def _parts(state: State) -> list[object]:
    """What a training changes: the objects of the state, their models and optimizers, and the parameters of those.

    The program may build a wrapper in each world around parts that it keeps.
    """
    holders = holders_of(state)
    owners = parts_of(holders, Module | Optimizer)
    return [*holders, *(each for owner in owners for each in _parameters(owner) if each.requires_grad)]


def _modes_as_now(state: State) -> Callable[[], None]:
    """The result undoes what an interrupted step has changed outside any `state_dict`, so that a survivor trains as a new worker."""
    holders = holders_of(state)
    modules = {each: each.training for model in parts_of(holders, Module) for each in model.modules()}
    parameters = [each for owner in parts_of(holders, Module | Optimizer) for each in _parameters(owner)]
    leaves = {each: each.requires_grad for each in (*holders, *parameters) if isinstance(each, Tensor) and each.is_leaf}

    def reset() -> None:
        for module, training in modules.items():
            module.training = training
        for leaf, requires_grad in leaves.items():
            if leaf.is_leaf:  # a sum of losses in the state may have become part of a graph
                leaf.grad, leaf.requires_grad = None, requires_grad
        for scaler in parts_of(holders, torch.amp.GradScaler):
            if scaler.is_enabled():  # it would take the next gradients for unscaled
                forget_step(scaler)

    return reset


def _parameters(owner: Module | Optimizer) -> list[Tensor]:
    if isinstance(owner, Module):
        return [*owner.parameters()]
    return [each for group in owner.param_groups for each in group["params"]]


def _layout(state: State) -> int:
    """A checksum of names and shapes. They differ between the stages of a pipeline, or if keys contain the rank."""
    modules = [each for each in holders_of(state) if isinstance(each, Module)]
    shapes = [(name, tuple(each.shape)) for module in modules for name, each in module.named_parameters()]
    return _checksum((_keys(state), shapes))


def _checksum(value: object) -> int:
    return zlib.crc32(repr(value).encode())


def _keys(state: State) -> list[Any]:
    return [(key, _keys(value)) if isinstance(value, dict) and holders_of(value) else key for key, value in state.items()]
