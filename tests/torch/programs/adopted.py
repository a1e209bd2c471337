"""A gloo worker that knows nothing of raftkv. With KILL, the last rank is killed once."""

import json
import os
import signal
import sys
from pathlib import Path

import torch
import torch.distributed as dist

rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
url = next((each for each in sys.argv if each.startswith("tcp://")), "env://")
dist.init_process_group("gloo", init_method=url, rank=rank, world_size=size)
dist.barrier()
if os.environ.get("KILL") and rank == size - 1 and not Path("killed").exists():
    Path("killed").touch()
    os.kill(os.getpid(), signal.SIGKILL)
total = torch.tensor(rank + 1)
dist.all_reduce(total)
names = "RANK GROUP_RANK ROLE_RANK ROLE_NAME WORLD_SIZE MASTER_ADDR MASTER_PORT TORCHELASTIC_RUN_ID RAFTKV_ADOPT"
seen = {name: os.environ.get(name) for name in names.split()} | {"total": total.item(), "arguments": sys.argv[1:]}
sys.stdout.write(f"result {json.dumps(seen)}\n")
dist.destroy_process_group()
