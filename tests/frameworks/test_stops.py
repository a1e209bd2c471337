"""A stop by the program may be for a time limit, so it holds only within its run. An epoch has three steps."""

import json
import signal
from itertools import product

import lightning.pytorch as pl
import pytest
import torch
import transformers
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.torch import checkpoint
from raftkv_chaos.rigs.torchrun import PRELOADED, TORCHRUN, rendezvous_flags
from tests.campaigns import campaign
from tests.frameworks import programs
from tests.frameworks.conftest import CALLER, ROOT
from tests.frameworks.observing import QUIET, rows
from tests.frameworks.programs import note
from tests.frameworks.worlds import LATEST, REQUEUED, Job
from tests.torch.agents import AgentsOfJob

pytestmark = pytest.mark.filterwarnings("ignore")
STEPS = [*range(1, 13)]


class Module(pl.LightningModule):
    def __init__(self, stop, notice, *, saves=True):
        super().__init__()
        self.saves = saves
        self.network = programs.Network(programs.Script())
        self.stop = stop
        self.notice = notice

    def training_step(self, batch):
        note("step", self.global_step + 1)
        return self.network(**batch)["loss"]

    def on_train_batch_end(self, *_):
        if self.global_step == self.notice:
            signal.raise_signal(signal.SIGTERM)
        if self.global_step == self.stop:
            self.trainer.should_stop = True
            if self.saves:
                self.trainer.save_checkpoint("saved/before-the-limit.ckpt")

    def validation_step(self, _batch):
        self.log("score", float(self.global_step), batch_size=1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


def with_lightning(stop=0, patience=9, notice=0, *, saves=True, **options):
    callbacks = [
        pl.callbacks.ModelCheckpoint("saved", every_n_train_steps=None if saves else 2),
        pl.callbacks.EarlyStopping("score", patience=patience),
    ]
    trainer = pl.Trainer(accelerator="cpu", max_epochs=4, callbacks=callbacks, num_sanity_val_steps=0, **QUIET)
    raftkv.torch.lightning.attach(trainer, **options).fit(
        Module(stop, notice, saves=saves), DataLoader(rows(), 8), DataLoader(rows(), 8)
    )


class Stop(transformers.TrainerCallback):
    def __init__(self, step, *, saves=True):
        self.saves = saves
        self.step = step

    def on_step_end(self, _args, state, control, **_):
        note("step", state.global_step)
        if state.global_step == self.step:
            control.should_save = self.saves
            control.should_training_stop = True


def with_transformers(stop=0, patience=9, *, saves=True, **of_attach):
    options = {"eval_strategy": "epoch", "save_strategy": "epoch", "metric_for_best_model": "score", "num_train_epochs": 4}
    if not saves:
        options |= {"save_strategy": "steps", "save_steps": 2}
    arguments = transformers.TrainingArguments("saved", use_cpu=True, disable_tqdm=True, report_to="none", **options)
    trainer = transformers.Trainer(
        programs.Network(programs.Script()),
        arguments,
        train_dataset=rows(),
        eval_dataset=rows(),
        callbacks=[Stop(stop, saves=saves), transformers.EarlyStoppingCallback(patience)],
    )
    evaluate = trainer.evaluation_loop

    def with_score(*args, **options):
        result = evaluate(*args, **options)
        result.metrics["eval_score"] = -trainer.state.global_step
        return result

    trainer.evaluation_loop = with_score
    raftkv.torch.transformers.attach(trainer, **of_attach).train()


each_framework = pytest.mark.parametrize("train", [with_lightning, with_transformers])


@pytest.mark.parametrize(
    ("train", "event"),
    campaign(
        [(with_lightning, "requeue"), (with_lightning, "forget"), (with_transformers, "reopen")],
        [*product([with_lightning, with_transformers], ["requeue", "reopen", "forget"])],
    ),
)
def test_a_stop_by_the_program_holds_after_a_restart_and_falls_in_the_next_run(endpoints, tmp_path, train, event):
    job = Job(endpoints, tmp_path, train)
    stopped, restarted = job.run(stop=4), job.run()
    assert (stopped.of("step"), restarted.of("step")) == (STEPS[:4], [])
    if event != "requeue":
        getattr(job, event)()
        job.run(unknown_argument=1, fails=True)  # a world that ends before its training
    assert job.run(variables=REQUEUED if event == "requeue" else {}).of("step") == STEPS[4:]


@pytest.mark.exhaustive
@each_framework
def test_each_allocation_may_stop_the_training(endpoints, tmp_path, train):
    job = Job(endpoints, tmp_path, train)
    worlds = [job.run(stop=stop, variables={"SLURM_RESTART_COUNT": count}) for count, stop in enumerate([4, 6, 0, 0])]
    assert [step for world in worlds for step in world.of("step")] == STEPS


@pytest.mark.exhaustive
def test_a_stop_holds_for_more_restarts_than_the_cluster_keeps_worlds(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_lightning)
    job.run(stop=4)
    assert not [step for _ in range(18) for step in job.run().of("step")]


@each_framework
@pytest.mark.parametrize("stop", [0, *campaign([], [6])], ids=lambda stop: "with the program" if stop else "alone")
def test_a_stop_by_early_stopping_holds_in_the_next_run(endpoints, tmp_path, train, stop):
    job = Job(endpoints, tmp_path, train, patience=1)
    assert job.run(stop=stop).of("step") == STEPS[:6]
    job.reopen()
    assert not job.run(variables=REQUEUED).of("step")


class Packed(torch.utils.data.IterableDataset):
    """Its length is an estimate, as that of a stream which packs texts."""

    def __len__(self):
        return 48

    def __iter__(self):
        return iter(rows())


def with_short_epochs():
    options = {"save_strategy": "epoch", "num_train_epochs": 2, "disable_tqdm": True}
    arguments = transformers.TrainingArguments("saved", use_cpu=True, report_to="none", **options)
    trainer = transformers.Trainer(programs.Network(programs.Script()), arguments, train_dataset=Packed(), callbacks=[Stop(0)])
    raftkv.torch.transformers.attach(trainer).train()


def test_a_training_whose_data_has_ended_before_its_limit_stays_finished(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_short_epochs)
    assert job.run().of("step") == STEPS[:6]
    assert not job.run(variables=REQUEUED).of("step")


class Pickling(Module):
    def __init__(self):
        super().__init__(0, 0)
        self.network = torch.nn.Linear(1, 1)

    def training_step(self, _batch):
        note("step", self.global_step + 1)
        return self.network.weight.sum()

    def configure_callbacks(self):
        self.early_stopping = pl.callbacks.EarlyStopping("score", patience=1)
        return self.early_stopping

    def on_train_epoch_end(self):
        torch.save(self, "module.pt")


def with_pickled_early_stopping():
    trainer = pl.Trainer(accelerator="cpu", max_epochs=4, num_sanity_val_steps=0, **QUIET)
    raftkv.torch.lightning.attach(trainer).fit(Pickling(), DataLoader(rows(), 8), DataLoader(rows(), 8))


def test_a_program_can_pickle_its_early_stopping(endpoints, tmp_path):
    assert Job(endpoints, tmp_path, with_pickled_early_stopping).run().of("step") == STEPS[:6]


def followed(train, *, by_hand, **options):
    train(**options)
    state = {"sum": torch.zeros(1)}
    if by_hand:
        checkpoint.load(state, folder="later", generators=True)
    else:
        list(checkpoint.steps(state, "later", total=1, every=1, generators=True))


@pytest.mark.parametrize(("train", "by_hand"), [(with_lightning, False), (with_transformers, True)])
def test_a_stop_that_a_later_training_follows_holds_in_the_next_run(endpoints, tmp_path, train, by_hand):
    job = Job(endpoints, tmp_path, followed, train=train, by_hand=by_hand)
    job.run(stop=4)
    assert not job.run(variables=REQUEUED).of("step")


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("options", "variables", "last"), [({"stop": 6}, {}, 6), ({"stop": 6}, REQUEUED, 12), ({"patience": 1}, REQUEUED, 6)]
)
def test_the_same_holds_if_a_notice_comes_between_the_stop_and_the_end(endpoints, tmp_path, options, variables, last):
    job = Job(endpoints, tmp_path, with_lightning)
    first, second = job.run(notice=6, **options), job.run(variables=variables)
    assert "stopped after step 6," in first.output
    assert first.of("step") + second.of("step") == STEPS[:last]


def test_a_new_embedded_run_trains_on_although_its_world_and_its_record_are_as_before(testbed, tmp_path):
    torchrun = [*PRELOADED, *TORCHRUN, "--local-addr=127.0.0.1", *rendezvous_flags("limited", "localhost:0")]
    conf = f"embed=true,embed_dir={tmp_path}/members,embed_checkpoint_list={tmp_path}/list.json,node=gpu-0"
    for stop in (4, 0):
        script = CALLER.format(root=str(ROOT), module=__name__, name="with_lightning", args=[stop], options={})
        (tmp_path / "train.py").write_text(script)
        with AgentsOfJob(tmp_path, torchrun, [*PRELOADED, "train.py"], testbed.environment | LATEST, conf) as job:
            assert job.add().wait() == 0
    events = map(json.loads, (tmp_path / "events").read_text().splitlines())
    assert [value for kind, value in events if kind == "step"] == STEPS
    assert job.said("so it goes on. To keep such stops, pass final_stops=True to attach")


def test_a_stop_without_an_identity_holds_after_a_restart(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_transformers)
    job.run(stop=4)
    path = tmp_path / "saved/checkpoint-4/raftkv.json"
    content = json.loads(path.read_text())
    assert content["stopped_in"].pop("identity")
    path.write_text(json.dumps(content))
    assert not job.run().of("step")


@pytest.mark.sampled(3)
@each_framework
@pytest.mark.parametrize("saves", [True, False])
def test_a_final_stop_holds_in_the_next_run(endpoints, tmp_path, train, saves):
    job = Job(endpoints, tmp_path, train, saves=saves)
    job.run(stop=5, final_stops=True)
    job.forget()
    assert job.run(final_stops=True).of("step") == ([] if saves else [5])
    assert job.run(variables=REQUEUED).of("step")[-1] == STEPS[-1]


def test_a_notice_is_no_final_stop(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_lightning, final_stops=True)
    assert job.run(notice=4).of("step") + job.run(variables=REQUEUED).of("step") == STEPS
