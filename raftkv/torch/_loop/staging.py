"""Writes a checkpoint in the background, from a copy of only those values that this rank writes.

torch's `async_save` copies the whole state of each rank, and then divides the replicated tensors among the ranks. Here the plan comes first:

    training's thread   wait --------------> train
    background          plan -> copy -> write
"""

import threading
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed.checkpoint as dcp

from raftkv.torch._loop.devices import background_thread
from raftkv.torch._loop.state import State
from raftkv.torch._loop.torch_private import writer_of_host_memory


def write_async(values: State, location: str, group: Any) -> Callable[[], object]:
    """Returns when the values are copied. The result waits until all workers have written their parts. A collective call."""
    if torch.cuda.is_initialized():  # the background has another current stream
        torch.cuda.current_stream().synchronize()
    planner = _StagingPlanner(values)
    background = background_thread("raftkv write")
    written = background.submit(
        dcp.save, {}, storage_writer=writer_of_host_memory(location), planner=planner, process_group=group
    )
    background.shutdown(wait=False)
    written.add_done_callback(lambda _: planner.has_read_values.set())
    planner.has_read_values.wait()
    return written.result


class _StagingPlanner(dcp.DefaultSavePlanner):
    """Holds the values in place of `save`, which would keep the temporary tensors of a `state_dict` on the GPU during the write."""

    def __init__(self, values: State) -> None:
        super().__init__()
        self.state_dict = values
        self.has_read_values = threading.Event()
        self._copies: dict[Any, Any] = {}

    def set_up_planner(self, state_dict: State, storage_meta: Any = None, is_coordinator: bool = False) -> None:  # noqa: ARG002, FBT001, FBT002  # torch's signature
        super().set_up_planner(self.state_dict, storage_meta, is_coordinator)

    def finish_plan(self, new_plan: Any) -> Any:
        plan = super().finish_plan(new_plan)
        for item in plan.items:
            data = super().resolve_data(item)  # serializes all but tensors
            if isinstance(data, torch.Tensor):
                data = data.detach().to("cpu", copy=True)
            self._copies[item.index] = data
        self.state_dict = {}
        self.has_read_values.set()
        return plan

    def resolve_data(self, write_item: Any) -> Any:
        return self._copies.pop(write_item.index)
