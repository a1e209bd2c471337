"""Hugging Face's Trainer in a job: `raftkv.torch.transformers.attach(trainer)`. The guide is docs/frameworks.md."""

from functools import wraps
from pathlib import Path
from typing import Any

from transformers import Trainer, TrainerCallback, TrainerControl, TrainerState, TrainingArguments
from transformers.trainer import TRAINER_STATE_NAME
from transformers.trainer_utils import PREFIX_CHECKPOINT_DIR

from raftkv.errors import ConfigError
from raftkv.torch.training import Saved, TrainingRun, in_job, latest, training_run


def attach(trainer: Trainer) -> Trainer:
    """Makes `trainer.train()` resume from the job's latest checkpoint and run with a `RaftkvCallback`. Does nothing outside a job.

    A callback alone cannot resume, because the Trainer chooses its checkpoint before it calls one.
    """
    if not in_job():
        return trainer
    if trainer.args.save_only_model:
        raise ConfigError("save_only_model=True: a job cannot resume without the state of the optimizer")
    train = trainer.train

    @wraps(train)
    def train_in_job(resume_from_checkpoint: str | bool | None = None, *args: Any, **options: Any) -> Any:  # noqa: FBT001  # the Trainer's signature
        with training_run() as run:
            if (saved := latest(run.client)) is not None:
                resume_from_checkpoint = _unless_rotated(saved).readable()
                run.section(run.steps.restoring())
            callback = RaftkvCallback(trainer, run)
            trainer.add_callback(callback)
            try:
                return train(resume_from_checkpoint, *args, **options)
            finally:
                trainer.remove_callback(callback)

    trainer.train = train_in_job
    return trainer


def _unless_rotated(saved: Saved) -> Saved:
    """`save_total_limit` deletes a checkpoint when the next one is written, which is before that one is announced."""
    path = Path(saved.location)
    if (path / TRAINER_STATE_NAME).exists():
        return saved
    written = [state.parent for state in path.parent.glob(f"{PREFIX_CHECKPOINT_DIR}-*/{TRAINER_STATE_NAME}")]
    found = [Saved(int(step), str(folder)) for folder in written if (step := folder.name.rpartition("-")[2]).isdigit()]
    return min((later for later in found if later.step > saved.step), default=saved)


class RaftkvCallback(TrainerCallback):
    """Reports steps, announces the Trainer's checkpoints, and saves one at a planned stop. `attach` adds it."""

    def __init__(self, trainer: Trainer, run: TrainingRun) -> None:
        self._trainer = trainer
        self._run = run
        self._stopping = False

    def on_train_begin(self, _args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._run.begin_loop()
        if state.global_step >= state.max_steps:  # the Trainer checks this only after another step
            self._trainer.get_batch_samples = lambda *_: ([], None)
            control.should_training_stop = True

    def on_step_begin(self, *_args: Any, **_: Any) -> None:
        self._run.section(None)

    def on_step_end(self, _args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._stopping = self._run.stop_after(state.global_step, last=control.should_training_stop)
        if self._stopping:
            control.should_save, control.should_evaluate = True, False
        if control.should_evaluate or control.should_save:
            self._between_steps(control)

    def on_epoch_end(self, _args: TrainingArguments, _state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._between_steps(control)

    on_evaluate = on_epoch_end

    def on_save(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._run.announce(state.global_step, Path(args.output_dir) / f"{PREFIX_CHECKPOINT_DIR}-{state.global_step}")
        if self._stopping:
            self._run.stop()
        self._between_steps(control)

    def _between_steps(self, control: TrainerControl) -> None:
        steps = self._run.steps
        self._run.section(steps.saving() if control.should_save and not control.should_evaluate else steps.paused())
