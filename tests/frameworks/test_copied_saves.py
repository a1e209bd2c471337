"""A Trainer subclass that copies a checkpoint within its save, while that is still marked as unfinished."""

import shutil

import pytest
import transformers

from tests.frameworks import programs
from tests.frameworks.worlds import Job

pytestmark = pytest.mark.filterwarnings("ignore")


def keeping_the_best():
    save = transformers.Trainer._save_checkpoint

    def save_and_copy(trainer, *args, **options):
        save(trainer, *args, **options)
        if trainer.state.global_step == 2:
            shutil.copytree("saved/checkpoint-2", "saved/best")

    transformers.Trainer._save_checkpoint = save_and_copy
    programs.Script(max_steps=4, save_every=2).run("transformers")


def test_a_restart_keeps_the_programs_copy(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, keeping_the_best)
    job.run()
    assert (tmp_path / "saved/best/trainer_state.json").exists()
    job.run()
    assert (tmp_path / "saved/best/trainer_state.json").exists(), "the restart has deleted it"
