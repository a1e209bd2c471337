"""Keeps raftkv's threads and loads on this worker's GPU. A new thread begins on GPU 0, where a context takes memory from rank 0."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import torch


def device_selector() -> Callable[[], None]:
    """The result makes another thread use the current GPU of this one. Neither call initializes CUDA."""
    if not torch.cuda.is_initialized():
        return lambda: None
    return partial(torch.cuda.set_device, torch.cuda.current_device())


def background_thread(name: str) -> ThreadPoolExecutor:
    """One thread, on the current GPU."""
    return ThreadPoolExecutor(1, name, initializer=device_selector())


def own_device(*, was_on_gpu: bool) -> str:
    """The device for a saved tensor."""
    return "cuda" if was_on_gpu and torch.cuda.is_available() else "cpu"


def on_own_device(storage: Any, device: str) -> Any:
    """A `map_location` for `torch.load`, which would use the GPU of the rank that has saved."""
    return storage.cuda() if device.startswith("cuda") and torch.cuda.is_available() else storage
