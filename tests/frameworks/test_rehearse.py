"""`raftkv-chaos rehearse` reports what a program loses, accepts a right one, and leaves nothing behind."""

import copy
import ctypes
import errno
import json
import os
import re
import signal
import struct
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from functools import partial
from itertools import cycle
from pathlib import Path

import lightning.pytorch as pl
import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, DistributedSampler, random_split

from raftkv.torch import checkpoint
from raftkv.torch.lightning import attach
from raftkv_chaos.rehearse import landlock
from raftkv_chaos.rehearse.rehearsal import CHECKS, Rehearsal, exit_status
from raftkv_chaos.rehearse.run import Options
from tests.frameworks import tiny
from tests.frameworks.loops import streaming
from tests.frameworks.programs import Script
from tests.torch.agents import Agent, agents, descendants, wait_until

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]


GUIDE = (Path(__file__).parents[2] / "docs/training/rehearse.md").read_text()
COMMAND = ("-m", "raftkv_chaos.command", "rehearse", *["--allow-unconfined"] * (not landlock.usable_version()))


def loop(without="", folder="saved", *, decay_every=2):
    """Is right, unless `without` names something."""
    dist.init_process_group("gloo")
    if without != "seed":
        torch.manual_seed(0)
    data = random_split(tiny.samples(), [300, 20])[0]
    network = nn.Sequential(nn.Linear(8, 16), nn.BatchNorm1d(16), nn.Tanh(), nn.Dropout(0.2), nn.Linear(16, 1))
    model, average = nn.parallel.DistributedDataParallel(network), copy.deepcopy(network)
    optimizer = torch.optim.Adam(model.parameters(), 0.01)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, decay_every, 0.9)
    state = {"model": network, "optimizer": optimizer, "scheduler": scheduler, "average": average, "warmup": torch.zeros(())}
    kept = {name: each for name, each in state.items() if name != without}
    loader = DataLoader(data, batch_sampler=checkpoint.ElasticSampler(data, global_batch=8))
    own = cycle(DataLoader(data, 4, sampler=DistributedSampler(data)))
    with checkpoint.steps(kept, folder, total=1000, every=4, loader=loader) as steps:
        for _ in steps:
            optimizer.zero_grad()
            state["warmup"] += 0.1
            for (inputs, wanted), weight in [(next(own), 1)] if without == "position" else steps.batches:
                loss = nn.functional.mse_loss(model(inputs), wanted) * state["warmup"]
                (loss if without == "weight" else loss * weight).backward()
            optimizer.step()
            scheduler.step()
            for mean, each in zip(average.parameters(), network.parameters(), strict=True):
                mean.data.lerp_(each.data, 0.001)


def by_hand(*, saves=True, noise="none"):
    """Uses nothing of raftkv."""
    dist.init_process_group("gloo")
    model = nn.parallel.DistributedDataParallel(tiny.network())
    optimizer, first, snapshot = torch.optim.Adam(model.parameters()), 0, Path("out/snapshot.pt")
    snapshot.parent.mkdir(exist_ok=True)
    if snapshot.exists():
        weights, moments, first = torch.load(snapshot)
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)
    for step in range(first, 20):
        optimizer.zero_grad()
        inputs = tiny.samples()[6 * step + dist.get_rank() : 6 * step + 6 : dist.get_world_size()][0]
        shift = {"none": lambda: 0, "seeded": lambda: torch.rand(()), "entropy": lambda: os.urandom(1)[0] / 256}[noise]()
        model(inputs + shift).square().mean().backward()
        optimizer.step()
        if saves and step % 2 and dist.get_rank() == 0:
            torch.save((model.state_dict(), optimizer.state_dict(), step + 1), snapshot)


def files(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*") if path.name != "train.py"}


# --- verdicts


def test_a_right_loop_with_dropout_and_batch_norm_is_the_same(rehearse):
    verdicts = rehearse(loop, *CHECKS)
    assert exit_status([*verdicts.values()]) == 0
    assert verdicts["kill"].detail == verdicts["notice"].detail == "bit for bit"
    assert verdicts["grow"].detail == "up to rounding; from 2 workers to 3; without dropout and batch statistics"
    assert "from 2 workers to 1" in verdicts["shrink"].detail
    assert [verdicts[fault].repeated_steps for fault in ("kill", "notice", "grow", "shrink")] == [1, 0, 0, 0]


@pytest.mark.sampled(8)
@pytest.mark.parametrize(
    ("without", "fault", "step", "quantity"),
    [
        ("scheduler", "notice", 6, "scheduler's position"),
        pytest.param("scheduler", "shrink", 7, "learning rate", marks=pytest.mark.exhaustive),
        ("model", "notice", 6, "weights before the step"),
        ("optimizer", "kill", 5, "weights"),
        ("average", "shrink", 6, "untrained tensors"),
        ("position", "notice", 6, "repeated samples"),
        ("seed", "notice", 6, "samples"),
        ("warmup", "notice", 6, "gradients"),
        ("weight", "grow", 6, "gradients"),
    ],
)
def test_an_omission_is_reported_with_its_first_step(rehearse, without, fault, step, quantity):
    decay_every = 100 if without == "optimizer" else 2  # an optimizer also holds the rate, which would differ first
    verdicts = rehearse(partial(loop, without, decay_every=decay_every), fault, at=5, steps=8)
    assert (verdicts[fault].step, verdicts[fault].quantity) == (step, quantity)
    assert exit_status([*verdicts.values()]) == 1


def streaming_with_consent():
    os.environ["RAFTKV_UNVERIFIED"] = "samples"
    streaming("saves only a count", trains=True)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("program", "result", "words"),
    [(partial(streaming, trains=True), "same", "the job keeps its size"), (streaming_with_consent, "different", "fixed size")],
)
def test_a_position_in_the_state_keeps_the_size_or_gets_a_remedy_that_applies(rehearse, program, result, words):
    verdict = rehearse(program, "shrink", at=3, steps=6)["shrink"]
    assert verdict.result == result
    assert words in verdict.detail + verdict.remedy


def stopped_before_it_raises():
    try:
        streaming(trains=True)
    except Exception:  # noqa: BLE001 (as if the agent had stopped it first)
        os._exit(1)


@pytest.mark.exhaustive
def test_a_job_gets_its_node_back_if_the_workers_that_refuse_its_size_raise_no_error(rehearse):
    verdict = rehearse(stopped_before_it_raises, "shrink", at=3, steps=6)["shrink"]
    assert (verdict.result, "the job keeps its size" in verdict.detail) == ("same", True)


def averaging(kind, *, is_kept=False):
    """Also has tensors of a parameter's size that a right program may lose: a batch, sums for the log, and copies of an evaluation."""
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    data, network = tiny.samples(), nn.Sequential(nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 1))
    model, optimizer = nn.parallel.DistributedDataParallel(network), torch.optim.Adam(network.parameters(), 0.01)
    loader = DataLoader(data, batch_sampler=checkpoint.ElasticSampler(data, global_batch=16))
    weights, logged = [each.detach() for each in network.parameters()], {"inputs": 0, "gradients": 0}
    average = {"list": copy.deepcopy(weights), "sum": [torch.zeros(81)], "lazy": []}[kind]
    state = checkpoint.state_of(network, optimizer, average=average if is_kept else None)
    with checkpoint.steps(state, "saved", total=1000, every=4, loader=loader) as steps:
        for step in steps:
            optimizer.zero_grad()
            for (inputs, wanted), weight in steps.batches:
                (nn.functional.mse_loss(model(inputs), wanted) * weight).backward()
                logged["inputs"] += inputs.sum(0)
            logged["gradients"] += network[0].weight.grad.abs()
            optimizer.step()
            if step == 2 and kind == "lazy":
                average += copy.deepcopy(network).requires_grad_(requires_grad=False).parameters()
            if kind == "sum":
                average[0] = average[0] + nn.utils.parameters_to_vector(weights)
            for mean, each in zip(average if kind != "sum" else [], weights, strict=False):
                mean.lerp_(each, 0.01)
            if step in {2, 3}:
                logged[step] = [each.bfloat16() for each in weights], [each * 1.5 for each in average]


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        ("list", "kill"),
        pytest.param("list", "grow", marks=pytest.mark.exhaustive),
        pytest.param("lazy", "notice", marks=pytest.mark.exhaustive),
        pytest.param("sum", "shrink", marks=pytest.mark.exhaustive),
    ],
)
def test_an_average_outside_the_state_is_reported_wherever_it_is(rehearse, kind, fault):
    assert rehearse(partial(averaging, kind), fault, at=4, steps=7)[fault].quantity == "averaged weights"


@pytest.mark.exhaustive
@pytest.mark.parametrize("kind", ["list", *(pytest.param(each, marks=pytest.mark.exhaustive) for each in ("lazy", "sum"))])
def test_an_average_in_the_state_is_the_same_although_other_tensors_are_lost(rehearse, kind):
    verdicts = rehearse(partial(averaging, kind, is_kept=True), "notice", "grow", at=4, steps=7)
    assert exit_status([*verdicts.values()]) == 0


class Augmented(torch.utils.data.Dataset):
    def __len__(self):
        return 40

    def __getitem__(self, index):
        return tiny.samples()[index][0] + torch.rand(8)


def augmenting(*, loses_moments=False, ends_step=False, processes=1, generators=True):
    """An epoch has five steps. The scheduler steps after its validation."""
    dist.init_process_group("gloo")
    model = nn.parallel.DistributedDataParallel(tiny.network())
    optimizer = torch.optim.Adam(model.parameters())
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    state = {"model": model, "scheduler": scheduler} | ({} if loses_moments else {"optimizer": optimizer})
    sampler = checkpoint.ElasticSampler(Augmented(), global_batch=8)
    loader = DataLoader(Augmented(), batch_sampler=sampler, num_workers=processes)
    with checkpoint.steps(state, "saved", total=100, every=100, loader=loader, generators=generators) as steps:
        for step in steps:
            optimizer.zero_grad()
            for inputs, weight in steps.batches:
                (model(inputs / 2).square().mean() * weight).backward()
            optimizer.step()
            if step % 5 == 4:
                list(steps.evaluating(range(2), ends_step=ends_step))
                scheduler.step()


@pytest.mark.exhaustive
def test_other_augmentations_of_the_same_indices_are_a_remark(rehearse):
    verdicts = rehearse(augmenting, "notice", "shrink", steps=7)
    assert exit_status([*verdicts.values()]) == 0
    assert "the same indices give other values" in verdicts["notice"].remark


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("options", "detail", "remedy"),
    [
        ({"loses_moments": True}, "step 3, weights: the optimizer's exp_avg", "Put the optimizer"),
        ({"ends_step": True}, "step 6, learning rate: 0.001 instead of 0.0001; at the end of an epoch", "Remove ends_step"),
    ],
)
def test_a_loss_is_found_despite_augmentations_and_gets_a_remedy_that_applies(rehearse, options, detail, remedy):
    verdict = rehearse(partial(augmenting, **options), "notice", steps=7, nodes=1)["notice"]
    assert verdict.detail.startswith(detail)
    assert verdict.remedy.startswith(remedy)


@pytest.mark.exhaustive
def test_draws_that_begin_again_are_a_difference(rehearse):
    verdict = rehearse(partial(augmenting, processes=0, generators=False), "notice", steps=5, nodes=1)["notice"]
    assert verdict.quantity == "random draws"
    assert verdict.remedy.startswith("Pass generators=True")


def differs_in_a_job():
    loop(decay_every=2 if "RAFTKV_JOB" in os.environ else 3)


@pytest.mark.exhaustive
def test_a_training_that_the_job_alone_changes_is_reported(rehearse):
    assert rehearse(differs_in_a_job, "options")["options"].detail == "step 3, learning rate: 0.009 instead of 0.01"


def short_epochs(framework):
    Script(evaluate=True, epochs=3).run(framework)


@pytest.mark.parametrize("framework", ["transformers", pytest.param("lightning", marks=pytest.mark.exhaustive)])
def test_a_trainer_also_gets_a_notice_at_the_end_of_its_epoch(rehearse, tmp_path, framework):
    verdict = rehearse(partial(short_epochs, framework), "notice", steps=5)["notice"]
    assert (verdict.detail, verdict.remark) == ("bit for bit", "")
    assert "stopped after step 3," in (tmp_path / "logs/notice-end-of-epoch-node-0.log").read_text()


def larger_steps():

    Script(global_batch=24, epochs=4).run("transformers")


class Adversarial(pl.LightningModule):
    """Calls its generator at the end of each epoch, with gradients enabled."""

    def __init__(self):
        super().__init__()
        self.generator, self.critic = torch.nn.Linear(2, 8), torch.nn.Linear(8, 1)
        self.automatic_optimization = False

    def training_step(self, batch):
        for sign, optimizer in zip((-1, 1), self.optimizers(), strict=True):
            optimizer.zero_grad()
            loss = sign * self.critic(self.generator(torch.randn(len(batch[0]), 2))).mean()
            self.manual_backward(loss if sign < 0 else loss - self.critic(batch[0]).mean())
            optimizer.step()

    def on_train_epoch_end(self):
        self.generator(torch.ones(4, 2))

    def configure_optimizers(self):
        return [torch.optim.SGD(each.parameters(), 0.1) for each in (self.generator, self.critic)]


def adversarial():
    """An epoch has two batches, and so four steps."""
    pl.seed_everything(0)
    trainer = pl.Trainer(accelerator="cpu", strategy="ddp", devices=1, max_epochs=9, logger=False, enable_progress_bar=False)
    data = torch.utils.data.TensorDataset(torch.randn(24, 8))
    attach(trainer).fit(Adversarial(), torch.utils.data.DataLoader(data, 6))


@pytest.mark.exhaustive
def test_a_gan_that_draws_samples_at_the_end_of_its_epoch_is_the_same(rehearse):
    verdicts = rehearse(adversarial, "kill", "grow", at=4, steps=4)
    assert verdicts["kill"].detail == "bit for bit"
    assert verdicts["grow"].detail == "in its restored state, rates and indices; from 2 workers to 3"


@pytest.mark.exhaustive
def test_a_global_batch_that_the_program_requests_is_no_difference(rehearse):
    verdict = rehearse(larger_steps, "options")["options"]
    assert verdict.result == "same"
    assert "steps of 24 samples instead of 16" in verdict.detail


def test_a_program_that_answers_no_notice_shrinks(rehearse):
    verdict = rehearse(by_hand, "shrink", at=3, steps=5)["shrink"]
    assert (verdict.result, verdict.detail) == ("same", "up to rounding; from 2 workers to 1")


@pytest.mark.exhaustive
def test_a_program_with_checkpoints_of_its_own_is_followed_by_its_weights(rehearse):
    verdicts = rehearse(by_hand, *CHECKS)
    assert exit_status([*verdicts.values()]) == 0
    assert {verdicts[fault].resumed_after for fault in ("kill", "notice", "grow", "shrink")} == {4}


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("options", "fault", "status", "detail"),
    [
        ({"saves": False}, "kill", 2, "begins again"),
        ({"noise": "entropy"}, "kill", 2, "what two undisturbed runs reproduce"),
        ({"noise": "seeded"}, "shrink", 2, "other random numbers"),
        ({"noise": "seeded"}, "kill", 1, "step 5, samples"),
    ],
)
def test_what_was_not_verified_is_never_the_same(rehearse, options, fault, status, detail):
    verdicts = rehearse(partial(by_hand, **options), fault)
    assert exit_status([*verdicts.values()]) == status
    assert detail in verdicts[fault].detail


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("source", "detail"),
    [("1 / 0", "ZeroDivisionError"), ("raise SystemExit(3)", "exit code 3"), ("pass", "0 steps have called an optimizer")],
)
def test_a_program_that_does_not_train_has_no_verdict(rehearse, tmp_path, source, detail):
    (tmp_path / "work/train.py").write_text(source)
    (verdict,) = rehearse("train.py", "kill").values()
    assert verdict.result == "cannot tell"
    assert detail in verdict.detail


@pytest.mark.exhaustive
def test_without_a_gpu_for_another_node_the_job_grows_from_a_smaller_size(testbed, tmp_path):
    program = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)[0].replace("optimizer)", "optimizer, scheduler=scheduler)")
    (tmp_path / "train.py").write_text(f"import os\nprint('GPU', os.environ['CUDA_VISIBLE_DEVICES'])\n{program}")
    _, grow = Rehearsal(replace(testbed, gpus=["4", "7"]), Options(["train.py"], tmp_path), tmp_path).verdicts(["grow"])
    assert grow.detail == "up to rounding; from 1 worker to 2; without dropout"
    assert "GPU 7" in (tmp_path / "grow-node-1.log").read_text()


# --- the user's files


@pytest.mark.sampled(3)
@pytest.mark.parametrize("folder", ["saved", ".", pytest.param("{work}/saved", marks=pytest.mark.exhaustive), "link"])
def test_real_checkpoints_are_neither_read_nor_changed(rehearse, tmp_path, folder):
    """A training would refuse to start beside this damaged one."""
    work = tmp_path / "work"
    (real := work / ("." if folder == "." else "saved") / "step-00000004-world-1").mkdir(parents=True)
    (real / "raftkv.json").write_text("damaged")
    (work / "link").symlink_to("saved")
    before = files(work)
    assert rehearse(partial(loop, folder=folder.format(work=work)), steps=5)["undisturbed"].result == "same"
    assert files(work) == before


@pytest.mark.sampled(2)
@pytest.mark.parametrize("saves", [True, False])
def test_a_real_checkpoint_in_the_format_of_the_program_is_hidden(rehearse, tmp_path, saves):
    model = nn.ModuleDict({"module": tiny.network()})
    (tmp_path / "work/out").mkdir()
    moments = torch.optim.Adam(model.parameters()).state_dict() | {"state": {} if saves else {0: {"step": 19}}}
    torch.save((model.state_dict(), moments, 19), tmp_path / "work/out/snapshot.pt")
    before = files(tmp_path / "work")
    assert (
        rehearse(partial(by_hand, saves=saves), readable=(str(tmp_path),))["undisturbed"].detail
        == "two runs of 12 steps, bit for bit"
    )
    assert files(tmp_path / "work") == before


def reads(pattern):
    for path in Path("out").glob(pattern):
        sys.exit(f"has read {path.read_bytes() if path.suffix else torch.load(path)}")
    loop()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("pattern", ["step-*", "*.pkl"])
def test_what_may_be_a_checkpoint_is_not_read(rehearse, tmp_path, pattern):
    (out := tmp_path / "work/out").mkdir()
    for step in range(30):
        torch.save(step, out / pattern.replace("*", str(step)))
    verdict = rehearse(partial(reads, pattern), steps=4)["undisturbed"]
    assert verdict.result == "same"
    assert f"; without {out}/" in verdict.detail


def needs(path):
    torch.load(path)
    loop()


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_absolute", [False, True])
def test_an_input_that_looks_like_a_checkpoint_must_be_named(rehearse, tmp_path, is_absolute):
    torch.save(1, data := tmp_path / "work/data.pt")
    program = partial(needs, str(data) if is_absolute else data.name)
    refused = rehearse(program)["undisturbed"]
    assert (refused.result, "--readable" in refused.remedy) == ("cannot tell", True)
    assert rehearse(program, readable=(str(data),), steps=4)["undisturbed"].result == "same"


def writes(path=None):
    Path(path or sys.argv[1].removeprefix("--log=")).write_text("new")
    loop()


def test_a_real_file_changes_only_if_its_folder_is_writable(rehearse, tmp_path):
    (real := tmp_path / "real.txt").write_text("old")
    assert rehearse(writes, args=[f"--log={real}"])["undisturbed"].result == "same"
    assert rehearse(partial(writes, str(real)))["undisturbed"].detail == f"the program was stopped before it used {real}"
    assert real.read_text() == "old"
    assert rehearse(partial(writes, str(real)), writable=(str(tmp_path),))["undisturbed"].result == "same"
    assert real.read_text() == "new"


GUARDED = """
import pathlib, sys, types
from raftkv_chaos.rehearse.worker.guard import Guard
from raftkv_chaos.rehearse.worker.patches import Patches
plan = types.SimpleNamespace(hidden=[], writable=[], readable=[])
Guard(pathlib.Path("testbed/run").absolute(), plan, lambda *_, **__: sys.exit("stopped")).install(Patches())
pathlib.Path("cache/download").touch()
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize("change", ["open('cache/last.pt', 'w')", "import torch; torch.save(1, 'cache/next')"])
def test_checkpoints_in_a_cache_do_not_change(tmp_path, change):
    (cache := tmp_path / "cache").mkdir()
    (cache / "last.pt").write_text("old")
    variables = os.environ | {"XDG_CACHE_HOME": str(cache), "RAFTKV_ROUND": "1"}
    result = subprocess.run(
        [sys.executable, "-c", GUARDED + change], cwd=tmp_path, env=variables, capture_output=True, check=False
    )
    assert {each.name: each.read_bytes() for each in cache.iterdir()} == {"last.pt": b"old", "download": b""}, result.stderr
    assert b"stopped" in result.stderr


@pytest.mark.sampled(2)
@pytest.mark.parametrize("change", ["import torch; torch.save(1, real)", "open(real, 'w')"])
def test_a_file_in_shared_memory_does_not_change(tmp_path, change):
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as real:
        Path(real.name).write_text("old")
        program = (
            f"{GUARDED}import multiprocessing; multiprocessing.Value('i'); print('shared'); real = {real.name!r}\n{change}"
        )
        variables = os.environ | {"XDG_CACHE_HOME": str(tmp_path / "cache"), "RAFTKV_ROUND": "1"}
        result = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=variables, capture_output=True, check=False)
        assert (real.read(), result.stdout, result.stderr.splitlines()[-1:]) == (b"old", b"shared\n", [b"stopped"])


def test_a_child_process_cannot_change_a_real_file(rehearse, tmp_path):
    if not landlock.usable_version():
        pytest.skip("this machine lacks Landlock")
    with tempfile.NamedTemporaryFile(dir="/var/tmp") as real:  # tmp_path may be in /dev/shm, which stays writable
        Path(real.name).write_text("old")
        (tmp_path / "work/train.py").write_text(f"import os\nos.system('echo new > {real.name}')")
        rehearse("train.py")
        assert "Permission denied" in (tmp_path / "logs/undisturbed-node-0.log").read_text()
        assert real.read() == b"old"


# --- the command


def test_the_example_of_the_guide_prints_its_table(tmp_path):
    (tmp_path / "train.py").write_text(re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)[0])
    command = [sys.executable, *COMMAND, "--logs", "logs", "train.py", "--steps", "its own"]
    of_a_real_job = os.environ | {"RAFTKV_RESUME_FROM": "real", "PET_STANDALONE": "1"}
    result = subprocess.run(command, cwd=tmp_path, env=of_a_real_job, capture_output=True, text=True, check=False)
    shown = re.findall(r"```text\n(.*?)```", GUIDE, re.DOTALL)[0]
    assert re.sub(r"[\d.]+ s\b", "", result.stdout).split() == re.sub(r"[\d.]+ s\b", "", shown).split(), result.stdout
    assert result.returncode == 1
    assert "running: kill" in result.stderr
    assert sorted(path.name for path in tmp_path.iterdir()) == ["logs", "train.py"]


def hide_landlock():
    """Its first system call fails, as on an old kernel. See seccomp(2)."""
    steps = [(0x20, 0, 0, 0), (0x15, 0, 1, 444), (0x06, 0, 0, 0x50000 | errno.ENOSYS), (0x06, 0, 0, 0x7FFF0000)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc, word = ctypes.CDLL(None), ctypes.c_long
    libc.prctl(38, word(1), word(0), word(0), word(0))
    libc.prctl(22, word(2), struct.pack("HP", len(steps), ctypes.addressof(code)), word(0), word(0))


def test_without_landlock_a_program_runs_only_on_request(tmp_path):
    (tmp_path / "train.py").write_text("print('started')")
    run = partial(subprocess.run, cwd=tmp_path, preexec_fn=hide_landlock, capture_output=True, text=True, check=False)
    command = [sys.executable, *COMMAND[:3], "--logs", "logs", "--no-preload", "--nodes", "1"]
    refused = run([*command, "train.py"])
    assert (refused.returncode, "--allow-unconfined" in refused.stderr) == (2, True)
    assert not (tmp_path / "logs").exists()
    run([*command, "--allow-unconfined", "train.py"])
    assert "started" in (tmp_path / "logs/undisturbed-node-0.log").read_text()


def test_a_module_that_hangs_is_reported_as_json(tmp_path):
    (tmp_path / "hangs.py").write_text("import signal\nsignal.pause()")
    command = [sys.executable, *COMMAND, "--json", "--logs", "logs", "--timeout", "2", "-m", "hangs"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
    assert "no progress within 2 s" in json.loads(result.stdout)[0]["detail"]
    assert result.returncode == 2


LEAVES_A_DAEMON = """
import os, pathlib, subprocess, sys
child = subprocess.Popen(["sleep", "600"], start_new_session=True)
pathlib.Path(sys.argv[1]).symlink_to(os.environ["RAFTKV_REHEARSAL"])
child.wait()
"""


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 2), (signal.SIGKILL, -9)])
def test_an_interrupted_rehearsal_leaves_no_process_and_no_file(tmp_path, number, status):
    (tmp_path / "train.py").write_text(LEAVES_A_DAEMON)
    arguments = ["--nodes=1", "--writable=.", "train.py", str(folder := tmp_path / "folder")]
    with agents(command := Agent("rehearse", arguments, folder=tmp_path, environment={}, launcher=COMMAND)):
        wait_until(folder.exists, command)
        left = [folder, *(Path(f"/proc/{pid}/cwd") for pid in descendants(command.process.pid))]
        command.process.send_signal(number)
        assert command.wait() == status
        for _ in range(600):
            if left := [path for path in left if path.exists()]:
                time.sleep(0.1)
        assert left == []
