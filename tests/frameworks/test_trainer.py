"""Hugging Face's Trainer restores what it has saved, or refuses: converted weights, streams, and trainers that cut their own batches."""

import os
import re
import signal

import pytest
import torch
import transformers

from raftkv.torch.transformers import attach
from tests.campaigns import campaign
from tests.frameworks.programs import note
from tests.frameworks.worlds import ANY_SAMPLES, Job, trained

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]


ROWS = [{"input_ids": torch.arange(row, row + 4), "labels": torch.arange(row, row + 4)} for row in range(24)]
SMALL = {"vocab_size": 32, "hidden_size": 8, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
MODELS = {
    "gpt2": transformers.GPT2Config(**SMALL, n_positions=16),
    "experts": transformers.Qwen3MoeConfig(
        **SMALL, num_key_value_heads=1, num_experts=2, num_experts_per_tok=1, moe_intermediate_size=4
    ),
}


@pytest.fixture
def job(endpoints, tmp_path):
    return lambda program, folder="job", **options: Job(endpoints, tmp_path / folder, program, **options)


class Notice(transformers.TrainerCallback):
    def __init__(self, step):
        self.step = step

    def on_step_begin(self, args, state, control, **_):
        note("draw", torch.rand(1).item(), everywhere=True)
        if state.global_step + 1 == self.step:
            signal.raise_signal(signal.SIGTERM)


class Noting(transformers.Trainer):
    def training_step(self, model, inputs, *args):
        note("samples", inputs["input_ids"][:, 0].tolist(), everywhere=True)
        return super().training_step(model, inputs, *args)


def arguments(**options):
    backend = "gloo" if os.environ["WORLD_SIZE"] != "1" else None
    fixed = {"output_dir": "saved", "use_cpu": True, "ddp_backend": backend, "disable_tqdm": True, "report_to": "none"}
    return fixed | {"per_device_train_batch_size": 4, "learning_rate": 0.1, "max_steps": 4} | options


def network(name):
    transformers.set_seed(0)
    return transformers.AutoModelForCausalLM.from_config(MODELS[name])


def train(*, model="gpt2", data=ROWS, notice=0, named=None, kind=Noting, change=lambda model: model, **options):
    settings = transformers.TrainingArguments(**arguments(**options))
    trainer = kind(change(network(model)), settings, train_dataset=data, eval_dataset=ROWS[:2], callbacks=[Notice(notice)])
    attach(trainer).train(named)
    note("weights", torch.cat([each.flatten() for each in trainer.model.parameters()]).tolist())


def test_weights_that_are_saved_under_other_names_are_restored(job):
    experts = job(train, model="experts")
    experts.run(notice=2)
    assert experts.run().weights == job(train, "undisturbed", model="experts").run().weights


def test_the_best_weights_are_loaded_at_the_end_whatever_their_names(job):
    experts = job(train, model="experts", eval_strategy="steps", eval_steps=2, save_steps=2, load_best_model_at_end=True)

    class Worsening(Noting):
        def evaluate(self, **options):
            return super().evaluate(**options) | {"eval_loss": self.state.global_step}

    weights = experts.run(kind=Worsening).weights
    best = transformers.AutoModelForCausalLM.from_pretrained(experts.folder / "saved/checkpoint-2")
    assert weights == torch.cat([each.flatten() for each in best.parameters()]).tolist()


class Forgetful(Noting):
    def _load_from_checkpoint(self, *args):
        super()._load_from_checkpoint(*args)
        self.model.transformer.ln_f.reset_parameters()


def test_a_load_that_loses_a_weight_is_refused_and_names_the_way_out(job):
    forgetful = job(train, kind=Forgetful)
    forgetful.run(notice=2)
    refused = forgetful.run(fails=True)
    assert "has not restored model.transformer.ln_f.weight" in refused.output
    assert not trained(refused)
    assert forgetful.run(variables={"RAFTKV_UNVERIFIED": re.search(r"RAFTKV_UNVERIFIED='(.+)'", refused.output)[1]}).weights


def with_another_parameter(model):
    model.scale = torch.nn.Parameter(torch.ones(1))
    return model


@pytest.mark.parametrize("change", [lambda model: model, with_another_parameter], ids=["same model", "other parameters"])
def test_an_edited_checkpoint_that_the_program_names_loads_as_with_the_trainer_alone(job, change):
    (first := job(train)).run(notice=2)
    other = network("gpt2")
    other.unused = torch.nn.Linear(8, 1)
    other.save_pretrained(edited := first.folder / "saved/checkpoint-2")
    (edited / "optimizer.pt").unlink()
    second = job(train, "second").run(named=str(edited), change=change)
    assert "raftkv: WARNING" not in second.output
    assert len(second.of("samples")) == 2


def test_a_dataset_that_has_grown_resumes_only_if_that_is_accepted(job):
    growing = job(train)
    growing.run(data=ROWS[:12], notice=2)
    assert "an epoch had 3 steps, and now has 6" in growing.run(fails=True).output
    resumed = growing.run(variables=ANY_SAMPLES)
    assert len(resumed.of("samples")) == 2


def test_adapters_are_verified_without_the_weights_below_them(job):
    peft = pytest.importorskip("peft", reason="make test-frameworks")
    adapted = job(train, change=lambda model: peft.get_peft_model(model, peft.LoraConfig(task_type="CAUSAL_LM")))
    adapted.run(notice=2)
    assert not re.search("not verified|not restored", adapted.run().output)
    assert "lora_B" in (adapted.folder / "saved/checkpoint-2/raftkv-digests.json").read_text()


def test_workers_without_a_saved_generator_repeat_no_earlier_draw(job):
    growing = job(train, max_steps=6)
    draws = [set(growing.run(workers, notice=step).of("draw")) for workers, step in ((1, 2), (2, 4), (3, 0))]
    assert len(set.union(*draws)) == sum(map(len, draws)) >= 6


class CountingStream(torch.utils.data.IterableDataset):
    passes = 0

    def __iter__(self):
        self.passes += 1
        return iter(ROWS[self.passes : self.passes + 12])


class StreamWithEpochs(CountingStream):
    def set_epoch(self, epoch):
        self.passes = epoch


@pytest.mark.parametrize("stream", [CountingStream, *campaign([], [StreamWithEpochs])])
def test_a_stream_continues_within_and_at_the_end_of_its_later_passes(job, stream):
    stopped, undisturbed = (job(train, folder, data=stream(), max_steps=11) for folder in ("job", "undisturbed"))
    worlds = [stopped.run(notice=step) for step in (3, 4, 6, 0)]
    assert [batch for world in worlds for batch in world.of("samples")] == undisturbed.run().of("samples")


@pytest.fixture
def grpo():
    trl, datasets, tokenizers = map(pytest.importorskip, ("trl", "datasets", "tokenizers"))  # the oldest torch lacks them
    kind = trl.GRPOTrainer

    def reward(prompts, completions, **_):
        note("samples", prompts, everywhere=True)
        return [float(len(each)) for each in completions]

    def reinforce(global_batch):
        words = tokenizers.Tokenizer(tokenizers.models.WordLevel({str(word): word for word in range(32)}, "31"))
        tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="30", eos_token="31")
        settings = arguments(gradient_accumulation_steps=2, max_steps=-1, num_train_epochs=1, bf16=False)
        trainer = kind(
            network("gpt2"),
            reward,
            trl.GRPOConfig(**settings, num_generations=4, max_completion_length=2),
            datasets.Dataset.from_dict({"prompt": [*map(str, range(8))]}),
            processing_class=tokenizer,
        )
        attach(trainer, global_batch=global_batch).train()

    return reinforce


def test_a_trainer_that_cuts_its_own_batches_keeps_them_or_is_refused(job, grpo):
    assert trained(job(grpo).run(2, global_batch=16)) == dict.fromkeys(map(str, range(8)), 4)
    assert "GRPOTrainer loads batches of 8 samples" in job(grpo, "smaller").run(1, global_batch=16, fails=True).output


@pytest.mark.parametrize(("rows", "first", "then"), [(10, 2, 1), *campaign([], [(3, 2, 3), (10, 1, 2), (21, 3, 2)])])
def test_the_last_step_of_an_epoch_keeps_its_padding_in_another_world(job, rows, first, then):
    calm, elastic = (job(train, folder, data=ROWS[:rows]) for folder in ("calm", "elastic"))
    assert trained(elastic.run(first, notice=1), elastic.run(then)) == trained(calm.run(first))
