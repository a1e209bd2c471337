"""A survivor of a failure saves its last step, with DDP and Adam."""

import random
import time
from functools import partial
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import transformers

from raftkv.torch import checkpoint
from raftkv.torch.transformers import attach
from raftkv.training import manifest
from tests.campaigns import campaign
from tests.frameworks import programs, tiny
from tests.frameworks.faults import MOMENTS, Fault
from tests.frameworks.worlds import Job, Nodes, repeated_steps, trained
from tests.torch.agents import kill_leader

pytestmark = pytest.mark.filterwarnings("ignore")

PROGRAMS = ("loop", "lightning", "transformers")
SURVIVING = {"adam": True, "options": {"survivors_save": True}, "save_every": 10}


@pytest.mark.sampled(2)
@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.timeout(campaign(300, 3000))
def test_kills_at_random_moments_cost_at_most_one_step_each(cluster, endpoints, tmp_path, program):
    dice, kills = random.Random(program), campaign(5, 40)
    options = SURVIVING | {"epochs": 4 * kills + 4, "evaluate": True}  # two steps in an epoch, and a validation
    # Otherwise DDP reorders its buckets after the first step of a process, and the sum of three gradients rounds differently.
    options |= {"strategy": "ddp_find_unused_parameters_true"}
    options |= {"global_batch": 24} if program == "loop" else {}
    with Nodes(endpoints, tmp_path / "calm", program, **options) as job:
        calm = job.world()
    with Nodes(endpoints, tmp_path / "shaken", program, **options) as job:
        worlds, step = [], 0
        for kill in range(kills):
            ranks = tuple(dice.sample(range(3), 2 if kill % 5 == 3 else 1))
            fault = Fault(step + dice.randint(2, 5), MOMENTS[kill % 3], ranks, seed=kill)
            worlds.append(job.world(fault, before_report=partial(kill_leader, cluster) if kill % 5 == 4 else lambda: None))
            assert all(worlds[-1].codes), worlds[-1].output
            step = max(worlds[-1].of("step"))
        worlds.append(last := job.world())
    assert last.codes == [0, 0, 0], last.output
    assert last.weights == calm.weights != []
    for before, after in zip(worlds, worlds[1:], strict=False):  # noqa: RUF007
        assert repeated_steps(before, after) <= 1, before.output + after.output
        assert before.output.count("this survivor has saved") <= 1
    assert len(list((tmp_path / "shaken").rglob("survivor-*"))) == 0


@pytest.mark.sampled(2)
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_world_of_another_size_goes_on_from_the_survivor_s_step(endpoints, tmp_path, program):
    options = SURVIVING | {"global_batch": 8, "adam": False}
    calm = Job(endpoints, tmp_path / "calm", program, **options).run(2)
    with Nodes(endpoints, tmp_path / "shaken", program, nodes=2, **options) as job:
        # Without the cluster's record, only the survivor's last write to its manifest shows that the checkpoint was accepted.
        first = job.world(Fault(3, "forward"), before_stop=job.wait_for_all)
    job.forget()
    second = job.run(3)
    assert "resuming after step 3 from" in second.output, first.output
    assert trained(second).total() == 2 * 48 - 3 * 8
    assert second.weights == pytest.approx(calm.weights, abs=1e-5)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_survivor_saves_while_it_waits_in_a_collective(endpoints, tmp_path, program):
    job = Nodes(endpoints, tmp_path, program, nodes=2, global_batch=8, **SURVIVING)
    job.settings.hang_timeout_ms, job.settings.restart_hung = 3000, True
    with job:
        first = job.world(Fault(3, "hang"))
        assert "this survivor has saved step 3" in first.output, first.output
        assert min(job.world().of("step")) == 4


@pytest.mark.sampled(3)
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_worker_with_an_error_of_its_own_saves_nothing(endpoints, tmp_path, program):
    with Nodes(endpoints, tmp_path, program, nodes=2, global_batch=8, **SURVIVING) as job:
        first = job.world(Fault(3, "error", ranks=(0, 1)), before_report=job.wait_for_all)
        assert "an error of the program" in first.output
        assert not list(tmp_path.rglob("survivor-*"))


@pytest.mark.parametrize("program", ["lightning", "transformers"])
def test_an_evaluation_that_a_failure_has_interrupted_is_repeated(endpoints, tmp_path, program):
    with Nodes(endpoints, tmp_path, program, nodes=2, global_batch=8, evaluate=True, **SURVIVING) as job:
        first, second = job.world(Fault(6, "evaluation")), job.world()
    assert "resuming after step 6 from" in second.output, first.output
    assert second.of("evaluated") == [6, 12]


def language_model(before_optimizer):
    """With tied weights. Its first evaluation is the best one."""
    transformers.set_seed(0)
    data = [{"input_ids": row, "labels": row} for row in torch.randint(32, (32, 8))]
    sizes = {"vocab_size": 32, "n_positions": 8, "n_embd": 8, "n_layer": 1, "n_head": 1}
    model = transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes, resid_pdrop=0, embd_pdrop=0, attn_pdrop=0))
    saving = {"eval_strategy": "steps", "eval_steps": 4, "save_steps": 4, "save_total_limit": 1}
    best = {"load_best_model_at_end": True, "metric_for_best_model": "loss", "greater_is_better": True}
    arguments = transformers.TrainingArguments("saved", max_steps=12, use_cpu=True, ddp_backend="gloo", **saving, **best)
    hooks = [programs.Hooks(programs.Script(before_optimizer=before_optimizer)), transformers.EarlyStoppingCallback(5)]
    trainer = transformers.Trainer(model, arguments, train_dataset=data, eval_dataset=data, callbacks=hooks)
    attach(trainer, survivors_save=True).train()
    programs.note("weights", torch.cat([each.flatten() for each in model.parameters()]).tolist())
    programs.note("best", Path(trainer.state.best_model_checkpoint).name)


def test_the_trainer_keeps_a_best_model_whose_step_only_a_survivor_has_saved(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path / "calm", language_model, nodes=2) as job:
        calm = job.world()
    with Nodes(endpoints, tmp_path / "shaken", language_model, nodes=2) as job:
        first, second = job.world(Fault(4, "evaluation")), job.world()
    assert "survivor-step-00000004" in second.output, first.output
    assert second.of("best") == calm.of("best") == ["checkpoint-4"], second.output
    assert second.weights == calm.weights


def own_loop(before_optimizer, *, wrap=torch.nn.parallel.DistributedDataParallel, after_optimizer=None, others=dict, **options):
    """Without `with`."""
    dist.init_process_group("gloo")
    model = wrap(tiny.network())
    optimizer = options.pop("optimizer", torch.optim.Adam)(model.parameters())
    state = checkpoint.state_of(model, optimizer, **others())
    for step in checkpoint.steps(state, "saved", total=12, every=4, generators=True, **{"survivors_save": True} | options):
        optimizer.zero_grad()
        model(tiny.samples()[step * 3 + dist.get_rank()][0]).square().sum().backward()
        before_optimizer(step + 1)
        optimizer.step()
        if after_optimizer is not None:
            after_optimizer()


def test_only_the_last_survivor_s_checkpoint_stays_beside_those_of_keep(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, own_loop, nodes=2, keep=1) as job:
        for step in (5, 6):
            job.world(Fault(step, "optimizer"))
        job.world(Fault(7, "error", ranks=(0, 1)), before_report=job.wait_for_all)
    kept = sorted(path.name.partition("-world")[0] for path in tmp_path.glob("saved/s*"))
    assert kept == ["step-00000004", "survivor-step-00000006"]
    assert [each.step for each in job.checkpoints()] == [6, 4]


def test_after_the_optimizer_has_begun_the_regular_checkpoint_counts(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, own_loop, nodes=2, after_optimizer=dist.barrier) as job:
        assert "step 7 was interrupted after optimizer.step() had begun" in job.world(Fault(7, "optimizer")).output
        assert min(job.world().of("step")) == 5


def test_the_files_of_a_killed_writer_do_not_count(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, own_loop) as job:
        job.world(Fault(7, "optimizer", kills_writer=True))
        assert list(tmp_path.glob("saved/survivor-*/.metadata"))
        assert min(job.world().of("step")) == 5
    assert not list(tmp_path.glob("saved/survivor-*"))


def slow_writer(**options):
    summarize = manifest.summarize
    manifest.summarize = lambda location: (time.sleep(3 if "survivor" in location else 0), summarize(location))[1]
    own_loop(**options)


def test_a_save_that_comes_too_late_does_not_count(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, slow_writer, nodes=2, survivors_save=1.5) as job:
        job.world(Fault(7, "optimizer"))
        assert min(job.world().of("step")) == 5
    assert not list(tmp_path.glob("saved/survivor-*"))


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"wrap": programs.sharded}, "FSDP shards the state"),
        ({"others": lambda: {f"of {dist.get_rank()}": torch.zeros(1)}}, "the keys of the state differ between the workers"),
    ],
    ids=["FSDP", "keys"],
)
def test_a_state_that_no_worker_has_whole_is_never_saved(endpoints, tmp_path, options, reason):
    with Nodes(endpoints, tmp_path, own_loop, nodes=2, **options) as job:
        assert (
            job.world(Fault(3, "optimizer", after_opt_in=False)).output.count(f"survivors cannot save, because {reason}") == 1
        )
    assert not list(tmp_path.glob("saved/survivor-*"))
