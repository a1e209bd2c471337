"""Names what a worker is doing, from known frames of its stack. It runs inside the worker, under the rules of `sitecustomize`."""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.training.observer.frames import Calls

# The names are those of WorkerReading.Activity. Each pattern is a part of `FILE:FUNCTION` in a library.
AT_ANY_DEPTH = {
    "DEBUGGER": ("/pdb.py:interaction",),
    "DATA_LOADER": ("/torch/utils/data/dataloader.py:", "/torchdata/stateful_dataloader/"),
    "SAVING": (
        "/torch/serialization.py:save",
        "/state_dict_saver.py:",
        "/safetensors/torch.py:save",
        "save_checkpoint",
        ":save_pretrained",
    ),
    "LOADING": ("/torch/serialization.py:load", "/state_dict_loader.py:", "/safetensors/torch.py:load", ":from_pretrained"),
    "COMPILING": ("/torch/_dynamo/convert_frame.py:", "/torch/_inductor/compile_fx.py:", "/torch/utils/cpp_extension.py:"),
}
"""These may call the program's own code."""
INNERMOST = {
    "MESSAGE": ("/distributed_c10d.py:send", "/distributed_c10d.py:recv", ":_wait_batch_p2p"),
    "CHILD_PROCESS": (
        "/subprocess.py:",
        "/multiprocessing/popen_",
        "/multiprocessing/pool.py:",
        "/multiprocessing/managers.py:",
        "/multiprocess/",
    ),
    "NETWORK": ("/socket.py:", "/ssl.py:", "/urllib3/"),
    "LOCK": ("/filelock/", "/threading.py:", "/multiprocessing/synchronize.py:", "/multiprocessing/queues.py:"),
    "FILE": ("/pathlib", "/shutil.py:", "/gzip.py:", "/zipfile", "/tarfile.py:"),
}
"""These count only in the last few calls, and not if the program's own code runs inside them."""
INNERMOST_CALLS = 6
ON_HOST = frozenset(("DEBUGGER", "DATA_LOADER", "CHILD_PROCESS", "NETWORK", "FILE"))
"""These do not wait for a device. A save does, when it copies tensors."""
WAITING_FILES = (
    "/torch/distributed/",
    "/torch/autograd/graph.py",
    "/torch/autograd/__init__.py",
    "/torch/nn/parallel/",
    "/torch/futures/",
)
"""As the innermost call, these may wait for other ranks. DDP does in the backward pass."""
TRAINING_LOOPS = (
    "/transformers/trainer.py",
    *(
        f"/{package}/{part}"
        for package in ("lightning/pytorch", "pytorch_lightning")
        for part in (
            "loops/",
            "callbacks/",
            "strategies/strategy.py",
            "trainer/connectors/logger_connector/logger_connector.py",
        )
    ),
)
"""These are places of samples, like the program's own files. Otherwise the line that starts the training would get all their time."""


def activities(calls: "Calls", is_library: "Callable[[str], bool]") -> "list[str]":
    """All that apply, the most telling first."""
    frames = [f"{code.co_filename}:{code.co_name}" if is_library(code.co_filename) else "" for code, _ in calls]
    innermost = [*frames[:INNERMOST_CALLS], ""]
    return _matches(AT_ANY_DEPTH, frames) + _matches(INNERMOST, innermost[: innermost.index("")])


def _matches(table: "dict[str, tuple[str, ...]]", frames: "list[str]") -> "list[str]":
    text = "\n".join(each for each in frames if not each.endswith(":<module>"))
    return [name for name, patterns in table.items() if any(each in text for each in patterns)]
