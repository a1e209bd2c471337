"""One training on GPUs for each integration, with dropout, bf16 and a fused optimizer."""

import os

import lightning.pytorch as pl
import torch
import torch.distributed as dist
import transformers
from lightning.pytorch.strategies import ModelParallelStrategy
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.torch import checkpoint
from tests.frameworks import tiny
from tests.frameworks.programs import note

STEPS = 6
BF16 = MixedPrecisionPolicy(torch.bfloat16, torch.float32)


def join():
    torch.cuda.set_device(int(os.environ["RANK"]))
    dist.init_process_group("nccl")


def rows():
    return [{"inputs": inputs, "labels": labels} for inputs, labels in zip(*tiny.samples()[:64], strict=True)]


class Network(torch.nn.Module):
    def __init__(self, on_step):
        super().__init__()
        self.layers = tiny.network().insert(2, torch.nn.Dropout(0.3))
        self.on_step = on_step

    def forward(self, inputs, labels):
        self.on_step()
        outputs = self.layers(inputs)
        assert outputs.is_cuda
        assert outputs.dtype == torch.bfloat16
        return {"loss": (outputs.float() - labels).square().mean()}


def train(integration, *, sharded=False, crash=0, on_step=lambda _: None, **options):
    """`crash` and `on_step` count the steps of this process."""
    steps = iter(range(1, STEPS + 1))

    def begin_step():
        step = next(steps)
        if step == crash:
            dist.barrier()
            os._exit(1)
        note("trained", step)
        on_step(step)

    network = Network(begin_step)
    integration(network, sharded=sharded, **options)
    weights = [each.full_tensor() if sharded else each for each in network.parameters()]
    note("weights", torch.cat([each.flatten() for each in weights]).tolist())
    dist.barrier()


def loop(network, *, sharded, every=2, **options):
    join()
    model = fully_shard(network.cuda(), mp_policy=BF16) if sharded else DistributedDataParallel(network.cuda())
    optimizer = torch.optim.AdamW(model.parameters(), 0.01, fused=True)
    loader = DataLoader(rows(), batch_sampler=checkpoint.ElasticSampler(rows(), global_batch=8))
    with checkpoint.steps(
        checkpoint.state_of(model, optimizer), "saved", total=STEPS, every=every, loader=loader, **options
    ) as steps:
        for _ in steps:
            optimizer.zero_grad()
            for batch, weight in steps.batches:
                with torch.autocast("cuda", torch.bfloat16):
                    loss = model(**{name: each.cuda() for name, each in batch.items()})["loss"]
                (loss * weight).backward()
            optimizer.step()


def trainer(network, *, sharded, every=2, output="saved", **options):
    fsdp = {"fsdp": True, "fsdp_config": {"version": 2, "state_dict_type": "SHARDED_STATE_DICT"}} if sharded else {}
    arguments = transformers.TrainingArguments(
        output.format(os.environ["RANK"]),
        max_steps=STEPS,
        save_steps=every,
        per_device_train_batch_size=4,
        learning_rate=0.01,
        bf16=True,
        optim="adamw_torch_fused",
        disable_tqdm=True,
        report_to="none",
        **fsdp,
    )
    raftkv.torch.transformers.attach(transformers.Trainer(network, arguments, train_dataset=rows()), **options).train()


class Module(pl.LightningModule):
    def __init__(self, network):
        super().__init__()
        self.network = network

    def configure_model(self):
        if self.device_mesh is not None:
            fully_shard(self.network, mesh=self.device_mesh["data_parallel"], mp_policy=BF16)

    def training_step(self, batch):
        return self.network(**batch)["loss"]

    def configure_optimizers(self):
        return torch.optim.AdamW(self.parameters(), 0.01, fused=True)


def lightning(network, *, sharded, every=2, **options):
    fitting = pl.Trainer(
        accelerator="cuda",
        devices=2,
        strategy=ModelParallelStrategy(data_parallel_size=2, tensor_parallel_size=1) if sharded else "ddp",
        precision="bf16-mixed",
        max_steps=STEPS,
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        callbacks=[pl.callbacks.ModelCheckpoint("saved", every_n_train_steps=every)],
    )
    raftkv.torch.lightning.attach(fitting, **options).fit(Module(network), DataLoader(rows(), 4, shuffle=True))
