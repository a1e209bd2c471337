"""Lightning's Trainer without `num_nodes`: shuffling, accumulated gradients, validation, rotated checkpoints."""

import tiny
import torch
from lightning.pytorch import LightningModule, Trainer
from lightning.pytorch.callbacks import ModelCheckpoint
from torch.utils.data import DataLoader

from raftkv.torch.lightning import attach


class Model(LightningModule):
    def __init__(self):
        super().__init__()
        self.network = tiny.network()

    def training_step(self, batch):
        return torch.nn.functional.mse_loss(self.network(batch[0]), batch[1])

    validation_step = training_step

    def on_before_optimizer_step(self, optimizer):
        tiny.trained(self.global_step + 1)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


if __name__ == "__main__":
    model, data = Model(), tiny.samples()
    trainer = Trainer(
        accelerator="cpu",
        strategy="ddp",
        max_steps=tiny.STEPS,
        accumulate_grad_batches=2,
        logger=False,
        enable_progress_bar=False,
        callbacks=[ModelCheckpoint("saved", every_n_train_steps=tiny.SAVE_EVERY)],
    )
    attach(trainer).fit(model, DataLoader(data, 2, shuffle=True, num_workers=1), DataLoader(data, 160))
    tiny.finished(model)
