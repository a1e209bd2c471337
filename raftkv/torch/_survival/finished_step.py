"""Keeps the state of a worker's last finished step available while the next step runs, so that it outlives a failed collective.

    step_done ---- forward, backward, collectives ----> optimizer.step ---- scheduler, ... ----> step_done
              |<---------------- whole --------------->|<-------------- not whole ------------>|

Parameters and the optimizers' moments are large, and change only from `optimizer.step` on. They are kept by reference, and a hook
makes the optimizers wait while another thread reads them. All else is copied after each step, because the forward pass or the program
may change it at any time: buffers, learning rates, schedulers, scalers, random generators.

A program can also change a parameter outside its optimizer, for example to evaluate averaged weights. torch's version counters show
that, and a sample of each parameter's values shows a write through `.data`, which they do not count.
"""

import copy
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import Module, Parameter
from torch.optim import Optimizer

from raftkv.errors import RoundOverError
from raftkv.torch._loop.state import moments_of, parts_of
from raftkv.torch._loop.torch_private import has_step_hooks, version_of

SAMPLED_VALUES = 16
"""Of each parameter."""
SAMPLED_PARAMETERS = 8
"""Of each optimizer, for `TrainedWeights`."""
_SCALARS = frozenset({int, float, bool, str, bytes, type(None)})


class NotWholeError(Exception):
    """The worker does not have the state of a finished step. The text is the reason."""


@dataclass(slots=True)
class FinishedStep:
    """The state after a step."""

    step: int
    state: Any = None
    """What `capture` has returned. Its large tensors are those of the training: read them only in `WholeState.held`."""
    versions: list[tuple[Tensor, int]] = field(default_factory=list)
    """The tensors that are not copied, with their version counters."""
    samples: list[tuple[list[Tensor], Tensor]] = field(default_factory=list)
    """Views of the parameters, with their values, by device and type."""
    computed: Any = None
    """The CUDA event after the step."""

    def check(self) -> None:
        """Raises NotWholeError if a tensor has changed since the step, or if the training has diverged."""
        counted = any(version_of(tensor) != version for tensor, version in self.versions)
        if counted or not all(torch.cat(views).view(torch.uint8).equal(was.view(torch.uint8)) for views, was in self.samples):
            raise NotWholeError(f"the program has changed its parameters outside optimizer.step() since step {self.step}")
        if any(was.isnan().any() for _, was in self.samples):  # one worker's bad gradient reaches all, and may be why it failed
            raise NotWholeError(f"the parameters contain NaN after step {self.step}")


class WholeState:
    """The state of one worker. The training's thread calls `step_done`, and any thread may call `held`."""

    def __init__(self, capture: Callable[[], Any], holders: Iterable[object]) -> None:
        """Makes no collective call.

        Args:
            capture: Returns the current state, as dictionaries and lists of tensors and other values.
            holders: The modules and optimizers of that state, or objects that have them as attributes. Without an optimizer, the
                whole state is copied after each step.
        """
        parts = {id(part): part for holder in holders for part in (holder, *getattr(holder, "__dict__", {}).values())}.values()
        modules = [each for each in parts if isinstance(each, Module)]
        optimizers = [each for each in parts if isinstance(each, Optimizer)]
        self.obstacle = _sharding(modules, optimizers, [each for each in parts if isinstance(each, Tensor)])
        """Why this worker never has the whole state; empty: it can have it."""
        self._capture = capture
        self.optimizers = [each for each in optimizers if has_step_hooks(each)]
        self._parameters = [each for module in modules for each in module.parameters()] if self.optimizers else []
        self._views: dict[int, Tensor] = {}
        """By the address of the parameter."""
        self._gpu = next((each.device for each in self._parameters if each.is_cuda), None)
        self._changed = threading.Condition()
        """Guards the next five."""
        self._last: FinishedStep | None = None
        self._stepping = False
        """Whether an optimizer has begun to change the state of `_last`."""
        self._interrupted = False
        self._sealed = False
        self._readers = 0
        self._thread = threading.get_ident()
        self._hooks = []
        for optimizer in () if self.obstacle else self.optimizers:
            self._hooks.append(optimizer.register_step_pre_hook(self._before_step))
            self._hooks.append(optimizer.register_step_post_hook(self._after_step))

    def has_applied(self, step: int) -> bool:
        """Whether an optimizer has run in this step, if there is one. Otherwise gradients may accumulate, which no state holds."""
        return self._stepping or not self.optimizers or (self._last is not None and self._last.step == step)

    def step_done(self, step: int) -> None:
        """The state is now that after this step. Sets `obstacle` if it has a shard."""
        if self.obstacle:
            return
        trained = [each for optimizer in self.optimizers for group in optimizer.param_groups for each in group["params"]]
        parameters = {each.data_ptr(): each for each in (*self._parameters, *trained) if each.numel()}
        moments = {each.data_ptr() for optimizer in self.optimizers for each in moments_of(optimizer)}
        last = FinishedStep(step, samples=self._sample(parameters))
        try:
            last.state = _copy(self._capture(), moments.union(parameters), last.versions)
        except NotWholeError as error:
            self.obstacle = str(error)
            self.close()
            return
        if self._gpu is not None:
            last.computed = torch.cuda.current_stream(self._gpu).record_event()
        with self._changed:
            self._last, self._stepping, self._interrupted = last, False, False
            self._changed.notify_all()

    def interrupt(self) -> None:
        """The current step will not finish, so `held` does not wait for it."""
        with self._changed:
            self._interrupted = True
            self._changed.notify_all()

    def seal(self) -> None:
        """The round has ended: an optimizer that begins another step raises RoundOverError."""
        with self._changed:
            self._sealed = True
            self._changed.notify_all()

    @contextmanager
    def held(self, timeout_s: float = 0) -> Iterator[FinishedStep]:
        """Yields the last finished step, and keeps the optimizers from beginning another.

        Args:
            timeout_s: How long to wait for the end of a step whose optimizer has begun.

        Raises:
            NotWholeError: At the start of the block; or at its end, if the program has changed the state meanwhile.
        """
        with self._changed:
            self._readers += 1
            self._changed.wait_for(lambda: not self._stepping or self._interrupted, timeout_s)
            last, stepping = self._last, self._stepping
        try:
            if last is None:
                raise NotWholeError(self.obstacle or "no step has finished")
            if stepping:
                raise NotWholeError(f"step {last.step + 1} was interrupted after optimizer.step() had begun")
            with self._own_stream(last):
                last.check()
                yield last
                last.check()
        finally:
            with self._changed:
                self._readers -= 1
                self._changed.notify_all()

    def close(self, obstacle: str = "the training has ended") -> None:
        """Frees the state. Only the training's thread removes the hooks, because an optimizer may be iterating over them."""
        while self._hooks and threading.get_ident() == self._thread:
            self._hooks.pop().remove()
        with self._changed:
            self.obstacle = self.obstacle or obstacle
            self._capture, self.optimizers, self._parameters, self._gpu = dict, [], [], None
            self._last, self._stepping, self._views = None, False, {}
            self._changed.notify_all()

    def _sample(self, parameters: dict[int, Tensor]) -> list[tuple[list[Tensor], Tensor]]:
        known, kinds = self._views, defaultdict(list)
        self._views = {address: known[address] if address in known else _view(each) for address, each in parameters.items()}
        for view in self._views.values():
            kinds[view.device, view.dtype].append(view)
        return [(views, torch.cat(views)) for views in kinds.values()]

    def _before_step(self, _optimizer: Optimizer, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
        """With a closure, as Lightning passes one, the forward and the backward pass run inside `optimizer.step`."""
        if callable(options.get("closure")):
            return args, options | {"closure": partial(self._run_closure, options["closure"])}
        if len(args) > 1 and callable(args[1]):
            return (args[0], partial(self._run_closure, args[1]), *args[2:]), options
        self._begin_stepping()
        return None

    def _after_step(self, *_: object) -> None:
        """For an optimizer that ignores its closure."""
        self._begin_stepping()

    def _run_closure(self, closure: Callable[[], Any]) -> Any:
        loss = closure()
        self._begin_stepping()
        return loss

    def _begin_stepping(self) -> None:
        if (
            self._gpu is not None and not self._stepping
        ):  # NCCL returns before the gradients are reduced, which may never happen
            torch.cuda.current_stream(self._gpu).synchronize()
        with self._changed:
            self._changed.wait_for(lambda: self._stepping or self._sealed or not self._readers)
            if self._sealed and not self._stepping:
                raise RoundOverError("the round has ended, so this worker begins no further step")
            self._stepping = True

    def _own_stream(self, last: FinishedStep) -> AbstractContextManager[object]:
        """The training's CUDA stream may wait for a collective."""
        if self._gpu is None:
            return nullcontext()
        last.computed.synchronize()
        stream: AbstractContextManager[object] = torch.cuda.stream(torch.cuda.Stream(self._gpu))
        return stream


class TrainedWeights:
    """Notices weights that the program has put in place of its optimizers' results, such as averages. They may be sharded."""

    def __init__(self, optimizers: Iterable[Optimizer]) -> None:
        optimizers = [each for each in optimizers if has_step_hooks(each)]
        self._parameters = sampled_parameters(optimizers)
        self._after_step()
        self._hooks = [each.register_step_post_hook(torch.compiler.disable(self._after_step)) for each in optimizers]

    def are_replaced(self) -> bool:
        """Whether a sample of the values has changed since the last `optimizer.step`."""
        return WeightSample(self._parameters).differs_from(self._trained)

    def close(self) -> None:
        """Removes the hooks, and frees the parameters."""
        self._parameters = []
        for hook in self._hooks:
            hook.remove()

    def _after_step(self, *_: object) -> None:
        self._trained = WeightSample(self._parameters)


def sampled_parameters(optimizers: Iterable[Optimizer]) -> list[Any]:
    """A few of the trained parameters of each optimizer."""
    parameters = []
    for optimizer in optimizers:
        trained = [each for group in optimizer.param_groups for each in group["params"] if each.requires_grad]
        parameters += trained[:: max(1, len(trained) // SAMPLED_PARAMETERS)]
    return parameters


class WeightSample:
    """A copy of a few values of each parameter. Only a comparison waits for the device."""

    def __init__(self, parameters: Iterable[Any]) -> None:
        local = [each.detach().to_local() if hasattr(each, "to_local") else each for each in parameters]
        plain = [each for each in local if type(each) in {Tensor, Parameter} and each.layout == torch.strided]
        self.values = {(index, each.shape): _view(each).clone() for index, each in enumerate(plain) if each.numel()}
        """The keys have the shapes, because FSDP may leave a parameter gathered after a forward pass."""

    def differs_from(self, other: WeightSample) -> bool:
        """Compares texts, so that NaN equals itself."""
        common = self.values.keys() & other.values.keys()
        return any(repr(self.values[key].tolist()) != repr(other.values[key].tolist()) for key in common)


def sharding_of(holders: list[object]) -> str:
    """What divides the state of these objects among the workers; empty: nothing."""
    return _sharding(parts_of(holders, Module), parts_of(holders, Optimizer), parts_of(holders, Tensor))


def _sharding(modules: list[Module], optimizers: list[Optimizer], tensors: list[Tensor]) -> str:
    """What divides the state among the workers; empty: nothing."""
    for optimizer in optimizers:
        if hasattr(optimizer, "consolidate_state_dict"):
            return f"{type(optimizer).__name__} shards the state"
    for module in (each for outer in modules for each in outer.modules()):
        if {kind.__name__ for kind in type(module).__mro__} & {"FullyShardedDataParallel", "FSDPModule"}:
            return "FSDP shards the state"
    parameters = (each for module in modules for each in module.parameters())
    return next(filter(None, map(_tensor_sharding, (*tensors, *parameters))), "")


def _tensor_sharding(tensor: Tensor) -> str:
    if type(tensor) not in {Tensor, Parameter} and (hasattr(tensor, "placements") or hasattr(tensor, "local_shards")):
        return f"the state has a {type(tensor).__name__}, which may be sharded"
    return ""


def _view(parameter: Tensor) -> Tensor:
    """Some values of the middle row; the first one of an embedding is often padding."""
    values = torch.atleast_1d(parameter.detach())
    return values[tuple(size // 2 for size in values.shape[:-1])][:SAMPLED_VALUES]


def _copy(value: Any, shared: set[int], versions: list[tuple[Tensor, int]]) -> Any:
    """A deep copy, except for the tensors at the `shared` addresses, which it adds to `versions`.

    Raises:
        NotWholeError: It has a shard. torch would save that as the whole tensor, and load it without an error.
    """
    if type(value) in _SCALARS:
        return value
    if isinstance(value, Tensor):
        if sharding := _tensor_sharding(value):
            raise NotWholeError(sharding)
        tensor = value.detach()
        if tensor.layout != torch.strided or not tensor.numel() or tensor.data_ptr() not in shared:
            return tensor.clone()
        versions.append((tensor, version_of(tensor)))
        return tensor
    if isinstance(value, dict):
        copied = copy.copy(value)  # a module's state_dict has attributes
        for key, each in value.items():
            copied[key] = _copy(each, shared, versions)
        return copied
    if type(value) in {list, tuple}:
        return type(value)(_copy(each, shared, versions) for each in value)
    return copy.deepcopy(value)
