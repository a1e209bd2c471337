"""Under `attach`, a loader's process that is not forked gets a pickle of the module, and thus of the loader and its sampler."""

import os
import subprocess
import sys

if "RANK" not in os.environ:
    job = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={os.environ['RAFTKV_ENDPOINTS']}", "--rdzv-id=buckets"]
    sys.exit(subprocess.call([sys.executable, "-m", "torch.distributed.run", *job, __file__]))

import lightning
import torch
from torch.utils.data import DataLoader

from raftkv.torch.lightning import attach


class Buckets:
    def __len__(self):
        return 3

    def __iter__(self):
        return iter([[0, 1], [2, 3, 4], [5]])


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)
        self.trained = []
        self.loader = DataLoader(
            range(6), batch_sampler=Buckets(), collate_fn=self.collate, num_workers=1, multiprocessing_context="spawn"
        )

    def collate(self, rows):
        return torch.tensor(rows, dtype=self.dtype)

    def train_dataloader(self):
        return self.loader

    def training_step(self, rows):
        self.trained.append(rows.tolist())
        return self.layer(rows[:, None]).mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


if __name__ == "__main__":
    module = Module()
    attach(lightning.Trainer(accelerator="cpu", max_epochs=1, logger=False, use_distributed_sampler=False)).fit(module)
    assert module.trained == list(Buckets())
