"""`attach` in adopted launches, with a script that names its own last checkpoint."""

import pytest

from tests.frameworks.relaunch import SCRIPT
from tests.torch.adoption import Nodes

COMMON = """
import os, torch
steps, data = int(os.environ["STEPS"]), torch.ones(100, 1)
def loss_of(layer, x, step):
    print(f"trained {step}.", flush=True)
    if step == 7 and not os.path.exists("killed"):
        os.mkdir("killed")
        os.kill(os.getpid(), 9)
    return layer(x).sum()
"""
TRAINER = """
from transformers import Trainer, TrainingArguments
from raftkv.torch.transformers import attach
class Model(torch.nn.Linear):
    def forward(self, x):
        return {"loss": loss_of(super().forward, x, trainer.state.global_step)}
resumes = os.path.exists("saves")
arguments = TrainingArguments("saves", max_steps=steps, save_steps=2, use_cpu=True, disable_tqdm=True)
trainer = Trainer(Model(1, 1), arguments, train_dataset=[{"x": each} for each in data])
attach(trainer).train(resumes)
"""
LIGHTNING = """
import lightning.pytorch as pl
from raftkv.torch.lightning import attach
class Model(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)
    def training_step(self, x):
        return loss_of(self.layer, x, self.global_step)
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters())
saves = pl.callbacks.ModelCheckpoint("saves", every_n_train_steps=2, save_last=True, save_top_k=-1)
trainer = pl.Trainer(max_steps=steps, callbacks=[saves], logger=False, accelerator="cpu", enable_progress_bar=False)
attach(trainer).fit(Model(), torch.utils.data.DataLoader(data), ckpt_path="last")
"""


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "program", [TRAINER, LIGHTNING, LIGHTNING.replace("k=-1", "k=1")], ids=["Trainer", "Lightning", "Lightning with rotation"]
)
def test_named_job_continues_after_a_launch_without_adoption_and_then_from_its_own_saves(tmp_path, program):
    (tmp_path / "train.py").write_text(COMMON + program)
    with Nodes(tmp_path) as nodes:
        for adopt, steps, trained in (("job=a", "2", "01"), ("", "4", "23"), ("job=a,restarts=1", "8", "456767")):
            node = nodes.start("--standalone", 0, adopt, program="train.py", STEPS=steps)
            assert node.process.wait(400) == 0
            assert "".join(node.said(r"trained (\d)\.")) == trained


@pytest.mark.timeout(600)
def test_another_launch_of_a_named_job_is_no_retry(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    with Nodes(tmp_path) as nodes:
        for lr, text in (("9", "AssertionError: diverged"), ("0.1", "lr 0.1 instead of 9")):
            node = nodes.start("--standalone", 0, "job=a", program="train.py", LR=lr)
            assert node.process.wait(250) == 1
            assert node.said(text)
