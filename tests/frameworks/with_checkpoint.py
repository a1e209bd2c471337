"""A loop with torch.distributed.checkpoint."""

import tiny
import torch
import torch.distributed as dist

from raftkv.torch import checkpoint

dist.init_process_group("gloo")
model, data = torch.nn.parallel.DistributedDataParallel(tiny.network()), tiny.samples()
optimizer = torch.optim.Adam(model.parameters())

for step in checkpoint.steps(
    checkpoint.state_of(model, optimizer), "saved", total=tiny.STEPS, every=tiny.SAVE_EVERY, keep=2, generators=True
):
    inputs, wanted = data[(step * dist.get_world_size() + dist.get_rank()) % len(data)]
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), wanted).backward()
    optimizer.step()
    tiny.trained(step + 1)
tiny.finished(model)
