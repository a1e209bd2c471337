"""The CPU time that verification adds to a save and to a load of one worker: `python -m benchmarks.digests`. It needs torch.

TMPDIR chooses the file system.
"""

import statistics
import sys
import tempfile
import time
import warnings
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

import torch
import torch.distributed.checkpoint as dcp

from raftkv.torch._loop.verified_state import VerifiedState
from raftkv.torch.checkpoint import state_of

ROUNDS = 5


def main() -> None:
    """Prints the medians for four layers of a transformer with Adam."""
    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    model = torch.nn.Sequential(*(torch.nn.TransformerEncoderLayer(512, 8) for _ in range(4)))
    optimizer = torch.optim.Adam(model.parameters())
    model(torch.ones(1, 512)).sum().backward()
    optimizer.step()
    state, seconds = state_of(model, optimizer), defaultdict(list)

    @contextmanager
    def timed(name: str) -> Iterator[None]:
        start = time.process_time()
        yield
        seconds[name].append(time.process_time() - start)

    for _ in range(ROUNDS):
        with tempfile.TemporaryDirectory() as folder:
            with timed("save"):
                dcp.save(state, checkpoint_id=folder)
            with timed("load"):
                dcp.load(state, checkpoint_id=folder)
        with tempfile.TemporaryDirectory() as folder:
            with timed("verified save"):
                dcp.save(VerifiedState(state).prepare_save(folder, {}), checkpoint_id=folder)
            with timed("verified load"):
                VerifiedState(state).load(folder, 1, {})
    sys.stdout.write(f"{3 * sum(each.nbytes for each in model.parameters()) / 1e6:.0f} MB\n")
    for name in ("save", "load"):
        plain, verified = statistics.median(seconds[name]), statistics.median(seconds[f"verified {name}"])
        sys.stdout.write(
            f"{name}: torch alone {plain * 1000:.0f} ms, verified {verified * 1000:.0f} ms, {verified / plain - 1:+.0%}\n"
        )


if __name__ == "__main__":
    main()
