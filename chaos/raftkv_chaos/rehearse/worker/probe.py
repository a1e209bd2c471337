"""Measures each update of any optimizer: its samples, learning rates, gradients and weights. It draws from no global generator."""

import ctypes
import gc
import hashlib
import math
import random
import sys
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from typing import Any

import torch
from torch import Tensor
from torch.distributed.tensor import DTensor
from torch.nn import Module, functional
from torch.nn.modules.batchnorm import _BatchNorm
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from raftkv_chaos.rehearse.compare import FLOAT32_EPSILON
from raftkv_chaos.rehearse.trace import Average, Feature, Sketch, Update
from raftkv_chaos.rehearse.worker.averages import WeightRanges, loose_tensors
from raftkv_chaos.rehearse.worker.indices import Batch, Loaders

COLUMNS, ROWS, SKETCH_SIZE = 1021, 4096, 8
UPCOMING_NUMBERS = 8
HALVES = (torch.float16, torch.bfloat16)
DROPOUTS = ("dropout", "dropout1d", "dropout2d", "dropout3d", "alpha_dropout", "feature_alpha_dropout")


class Probe:
    """Of one worker."""

    def __init__(
        self, on_update: Callable[[Optimizer, Update], None], on_batch: Callable[[], None], *, per_sample: bool
    ) -> None:
        """`on_batch` is called before a model gets a batch to train on, and before an update. `per_sample`: as in `Plan`."""
        self._on_update, self._on_batch, self._per_sample = on_update, on_batch, per_sample
        self._uses = dict.fromkeys(Feature, False)
        self._in_module = False
        self._loaders = Loaders(lambda batch: (_digest_of(_bytes_of(row)) for rows in _batches(batch) for row in rows))
        self.begin_world()

    def begin_world(self) -> None:
        """Forgets the step that the end of the last world has interrupted."""
        self.is_between_steps = False
        """Whether a trainer evaluates, saves or ends its epoch. What a model gets then is no batch to train on."""
        self._samples: list[str] = []
        self._sources: list[Batch] = []
        self._moments: dict[str, Sketch] = {}
        self._checksum = self._nested_steps = 0
        self._before: dict[str, Sketch] = {}
        self._names: weakref.WeakKeyDictionary[Optimizer, dict[int, str]] = weakref.WeakKeyDictionary()
        self._ranges: weakref.WeakKeyDictionary[Optimizer, WeightRanges] = weakref.WeakKeyDictionary()
        self._loose: weakref.WeakKeyDictionary[Optimizer, dict[str, list[Sketch]]] = weakref.WeakKeyDictionary()
        """As of the optimizer's last update."""
        self._models: list[weakref.ref[Module]] = []
        self._schedulers: weakref.WeakSet[LRScheduler] = weakref.WeakSet()

    @property
    def features(self) -> list[Feature]:
        """Those that the models have used."""
        return [feature for feature, used in self._uses.items() if used]

    def install(self) -> None:
        """Replaces `Module.__call__`, because torch's global hook before a forward pass does not get keyword arguments."""
        call = Module.__call__

        def observed(module: Module, /, *args: Any, **options: Any) -> Any:
            if torch.compiler.is_compiling():
                return call(module, *args, **options)
            self._before_module(module, (args, options))
            outer, self._in_module = self._in_module, True
            try:
                return call(module, *args, **options)
            finally:
                self._in_module = outer

        setattr(Module, "__call__", observed)  # noqa: B010  # for the type checker, with and without torch
        self._loaders.install()
        register_optimizer_step_pre_hook(self._before_step)
        register_optimizer_step_post_hook(self._after_step)
        for name in DROPOUTS:
            self._switch_dropout(name, 1, "p")
        self._switch_dropout("scaled_dot_product_attention", 4, "dropout_p")

    def _switch_dropout(self, name: str, position: int, keyword: str) -> None:
        function = getattr(functional, name)

        def switched(*args: Any, **options: Any) -> Any:
            if args[position] if len(args) > position else options.get(keyword, keyword == "p"):
                self._uses[Feature.DROPOUT] = True
            if self._per_sample and len(args) > position:
                args = (*args[:position], 0.0, *args[position + 1 :])
            elif self._per_sample:
                options[keyword] = 0.0
            return function(*args, **options)

        vars(switched)["__prepare_scriptable__"] = lambda: function
        setattr(functional, name, switched)

    # --- batches

    def _before_module(self, module: Module, inputs: object) -> None:
        if torch.is_autocast_enabled("cpu") or torch.is_autocast_enabled("cuda"):
            self._uses[Feature.HALF_PRECISION] = True
        if self._in_module or torch._C._current_graph_task_id() != -1:  # noqa: SLF001  # a backward pass recomputes activations
            return
        for each in module.modules():
            if isinstance(each, _BatchNorm) and each.training:
                self._uses[Feature.BATCH_NORM], each.training = True, not self._per_sample
            elif isinstance(each, torch.nn.RNNBase) and each.dropout:
                self._uses[Feature.DROPOUT], each.dropout = True, 0.0 if self._per_sample else each.dropout
        if torch.is_grad_enabled() and not self.is_between_steps and any(each.requires_grad for each in module.parameters()):
            self._on_batch()
            rows = [*map(_bytes_of, next(_batches(inputs), []))]
            samples = [*map(_digest_of, rows)]
            self._samples += samples
            self._checksum += sum(int(row.long().pow(3).sum()) for row in rows)
            if source := self._loaders.source_of(samples):
                self._sources.append(source)

    # --- updates

    def _before_step(self, optimizer: Optimizer, *_: object) -> None:
        self._nested_steps += 1
        if self._nested_steps == 1 and not _only_creates_state(optimizer):
            self._on_batch()
            parameters = self._parameters(optimizer)
            self._before = {name: sketch(each) for name, each in parameters.items()}
            self._moments = {name: sketch(each) for name, each in _moments_of(optimizer, parameters)}
            self._ranges.setdefault(optimizer, WeightRanges()).add(parameters)

    def _after_step(self, optimizer: Optimizer, *_: object) -> None:
        self._nested_steps -= 1
        if self._nested_steps or not self._before:
            return
        parameters = self._parameters(optimizer)
        self._uses[Feature.HALF_PRECISION] |= any(each.dtype in HALVES for each in parameters.values())
        schedulers = [each for each in self._schedulers if getattr(each, "optimizer", None) is optimizer]
        update = Update(
            samples=self._samples,
            rates=[float(group.get("lr") or 0) for group in optimizer.param_groups],
            schedulers=sorted(getattr(each, "last_epoch", 0) for each in schedulers),
            before=self._before,
            gradients={name: sketch(each.grad) for name, each in parameters.items() if each.grad is not None},
            weights={name: sketch(each) for name, each in parameters.items()},
            others=self._others(),
            generators=_generators(),
            checksum=self._checksum,
            averages=self._find_averages(optimizer, parameters),
            loose=self._loose[optimizer],
            indices=[index for each in self._sources for index in each.indices],
            begins_epoch=any(each.is_first for each in self._sources),
            moments=self._moments,
            buffers=[name for name, each in self._tensors() if not isinstance(each, torch.nn.Parameter)],
        )
        self._sources = []
        self._samples, self._checksum, self._before = [], 0, {}
        self._on_update(optimizer, update)

    def _parameters(self, optimizer: Optimizer) -> dict[str, Tensor]:
        if optimizer not in self._names:
            self._find_objects()
            self._names[optimizer] = {id(tensor): name for name, tensor in self._tensors()}
        found: dict[str, Tensor] = {}
        for number, each in enumerate(_parameters_of(optimizer)):
            name = self._names[optimizer].get(id(each), "parameter")
            found[f"{name} #{number}" if name in found else name] = each
        return found

    def _find_objects(self) -> None:
        """Finds all models and schedulers of the process, because the interesting ones are those that the state lacks."""
        gc.collect()
        objects = [each for each in gc.get_objects() if issubclass(type(each), Module | LRScheduler)]
        self._schedulers = weakref.WeakSet(each for each in objects if isinstance(each, LRScheduler))
        modules = [each for each in objects if isinstance(each, Module) and not isinstance(each, DistributedDataParallel)]
        modules = [each for each in modules if "_modules" in vars(each) and "_orig_mod" not in dict(each.named_children())]
        children = {id(child) for each in modules for child in each.children()}
        models = sorted((each for each in modules if id(each) not in children), key=lambda each: type(each).__name__)
        self._models = [weakref.ref(each) for each in models]

    def _tensors(self) -> Iterator[tuple[str, Tensor]]:
        """Leaves out the statistics of batch normalization, which differ between workers. `state_dict` would run hooks."""
        for model in (found for each in self._models if (found := each()) is not None):
            for prefix, module in model.named_modules(prefix=type(model).__name__):
                buffers = () if isinstance(module, _BatchNorm) else module.named_buffers(recurse=False)
                for name, tensor in (*module.named_parameters(recurse=False), *buffers):
                    if name not in module._non_persistent_buffers_set:  # noqa: SLF001  # torch has no accessor
                        yield f"{prefix}.{name}", tensor

    def _others(self) -> dict[str, list[Sketch]]:
        """Makes no collective call, because the workers may have different modules."""
        trained = {id(each) for optimizer in self._names for each in _parameters_of(optimizer)}
        found = defaultdict(list)
        for name, tensor in self._tensors():
            local = tensor.to_local() if isinstance(tensor, DTensor) else tensor
            is_plain = type(local) in {Tensor, torch.nn.Parameter} and not (local.is_meta or local.is_sparse)
            if id(tensor) not in trained and is_plain and local.untyped_storage().size():
                found[f"{name} {list(local.shape)}"].append(sketch(local))
        return dict(found)

    def _find_averages(self, optimizer: Optimizer, parameters: dict[str, Tensor]) -> list[Average]:
        """Renews `_loose`. Returns only averages with new values, because an old one may be the rest of an evaluation."""
        ranges, earlier = self._ranges[optimizer], self._loose.get(optimizer, {})
        ranges.add(parameters)
        trained = [each for known in self._names for each in _parameters_of(known)]
        moments = [each for state in optimizer.state.values() if isinstance(state, dict) for each in state.values()]
        own = [each for kept in self._ranges.values() for each in kept.own_tensors()]
        known = {*map(id, (*trained, *moments, *own, *(each.grad for each in trained)))}
        loose = self._loose[optimizer] = {}
        averages = []
        for number, tensors in loose_tensors(ranges.sizes, known).items():
            loose[size := str(number)] = [*map(sketch, tensors)]
            for tensor, values in zip(tensors, loose[size], strict=True):
                if values not in earlier.get(size, ()) and (name := ranges.followed_by(tensor)):
                    epsilon, is_shard = (
                        max(torch.finfo(tensor.dtype).eps, FLOAT32_EPSILON),
                        isinstance(parameters[name], DTensor),
                    )
                    averages.append(Average(parameter=name, size=size, sketch=values, epsilon=epsilon, is_shard=is_shard))
        return averages


def sketch(tensor: Tensor) -> Sketch:
    """All values count. For a DTensor this is a collective call."""
    whole = tensor.detach().full_tensor() if isinstance(tensor, DTensor) else tensor.detach().to_dense()
    values = torch.view_as_real(whole.resolve_conj()) if whole.is_complex() else whole
    of_rows, projection = _factors(values.device)
    folded = of_rows.new_zeros(COLUMNS)
    for chunk in values.reshape(-1).split(ROWS * COLUMNS):
        rows = functional.pad(chunk.double(), (0, -len(chunk) % COLUMNS)).view(-1, COLUMNS)
        folded = folded.roll(1) + (of_rows[: len(rows)] * rows).sum(0)
    return [each if math.isfinite(each) else math.inf for each in (projection * folded).sum(1).tolist()]


@cache
def _factors(device: torch.device) -> tuple[Tensor, Tensor]:
    normal = partial(torch.randn, generator=torch.Generator().manual_seed(0), dtype=torch.float64, device="cpu")
    return normal(ROWS, 1).sign().to(device), (normal(SKETCH_SIZE, COLUMNS) / math.sqrt(SKETCH_SIZE)).to(device)


def digest(data: bytes) -> str:
    """Of 64 bits."""
    return hashlib.blake2b(data, digest_size=8).hexdigest()


def _bytes_of(row: Tensor) -> Tensor:
    return row.flatten().clone(memory_format=torch.contiguous_format).view(torch.uint8)


def _digest_of(data: Tensor) -> str:
    return digest(ctypes.string_at(data.data_ptr(), len(data)))  # NumPy is optional


def _moments_of(optimizer: Optimizer, parameters: dict[str, Tensor]) -> Iterator[tuple[str, Tensor]]:
    for name, parameter in parameters.items():
        state = optimizer.state.get(parameter, {})
        for key in sorted(state, key=str) if isinstance(state, dict) else ():
            if type(state[key]) in {Tensor, DTensor} and state[key].dim():
                yield f"{key} of {name}", state[key]


def _batches(inputs: object) -> Iterator[list[Tensor]]:
    """The rows of each tensor among a model's inputs. Those of a tokenizer lose their padding, which depends on the batch."""
    if isinstance(inputs, Tensor):
        if inputs.dim() and inputs.grad_fn is None and type(inputs) is Tensor and inputs.layout == torch.strided:
            yield list(inputs.detach().cpu())
    elif isinstance(inputs, Mapping):
        ids, mask = inputs.get("input_ids"), inputs.get("attention_mask")
        if isinstance(ids, Tensor) and isinstance(mask, Tensor) and ids.shape == mask.shape:
            yield [row[kept.bool()] for row, kept in zip(ids.cpu(), mask.cpu(), strict=True)]
        yield from _batches([ids, *inputs.values()])
    elif isinstance(inputs, list | tuple):
        for each in inputs:
            yield from _batches(each)


def _parameters_of(optimizer: Optimizer) -> list[Tensor]:
    return [each for group in optimizer.param_groups for each in group["params"]]


def _only_creates_state(optimizer: Optimizer) -> bool:
    """`get_state_dict` steps an optimizer that has no state, with zeros as its rates and gradients."""
    if optimizer.state or any(group.get("lr") for group in optimizer.param_groups):
        return False
    gradients = [each.grad for each in _parameters_of(optimizer) if each.grad is not None]
    return bool(gradients) and not any(any(sketch(each)) for each in gradients)


def _generators() -> list[str]:
    """A resumed loader may draw one seed more or less, so the marks of torch's generator are its next numbers."""
    copy = torch.Generator("cpu").set_state(torch.get_rng_state())
    upcoming = torch.empty(UPCOMING_NUMBERS, dtype=torch.int32, device="cpu").random_(generator=copy)
    states: list[object] = [random.getstate(), *upcoming.tolist()]
    if (numpy := sys.modules.get("numpy.random")) is not None:
        states.append([each.tolist() if hasattr(each, "tolist") else each for each in numpy.get_state()])
    if torch.cuda.is_initialized():
        states.append(torch.cuda.get_rng_state().tolist())
    return [digest(repr(each).encode()) for each in states]
