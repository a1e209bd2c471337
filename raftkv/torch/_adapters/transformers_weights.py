"""Loads weights that transformers has saved under other names than the model has.

`save_pretrained` converts weights to the layout of the architecture's first publication: for example, one tensor with all experts
becomes a tensor for each. `from_pretrained` converts them back, but the Trainer calls `load_state_dict`, and only warns about the rest.
"""

import copy
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache, reduce
from typing import Any

import torch
from transformers import PreTrainedModel, Trainer

from raftkv.torch._loop.patching import replaced
from raftkv.torch._loop.program import log


@contextmanager
def converting_weights(trainer: Trainer, location: str) -> Iterator[None]:
    """In this block the Trainer's model also accepts converted weights. The digests show whether they are complete."""
    model = trainer.model
    if not isinstance(model, PreTrainedModel) or trainer.is_fsdp_enabled or trainer.is_deepspeed_enabled:
        yield
        return
    load = model.load_state_dict
    read = cache(lambda: _read_converted(model, location))  # the Trainer loads a large checkpoint file by file

    def load_converted(saved: Mapping[str, Any], *args: Any, **options: Any) -> Any:
        return load((read() or saved) if _is_converted(model, saved) else saved, *args, **options)

    with replaced(model, load_state_dict=load_converted):
        yield


def _is_converted(model: PreTrainedModel, saved: Mapping[str, Any]) -> bool:
    """Whether saved tensors fit nowhere while parameters get no value. A tied parameter needs one of its names only."""
    own = model.state_dict(keep_vars=True)
    fitting = [name for name, value in saved.items() if name in own and _shape(own[name]) == _shape(value)]
    loaded = {id(own[name]) for name in fitting}
    return len(fitting) < len(saved) and any(id(each) not in loaded for each in model.parameters())


def _shape(value: Any) -> Any:
    return getattr(value, "shape", None)


def _read_converted(model: PreTrainedModel, location: str) -> dict[str, Any]:
    """Empty if that fails, which leaves the load to the Trainer."""
    log(f"{location} has the weights in another layout than the model, so from_pretrained converts them")
    widest = reduce(torch.promote_types, {each.dtype for each in model.parameters() if each.is_floating_point()})
    try:
        with torch.random.fork_rng(devices=[]):
            result: Any = type(model).from_pretrained(
                location, config=copy.deepcopy(model.config), dtype=widest, output_loading_info=True
            )
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        log(f"WARNING: from_pretrained cannot convert them: {error}")
        return {}
    source, report = result
    return {name: value for name, value in source.state_dict().items() if name not in report["missing_keys"]}
