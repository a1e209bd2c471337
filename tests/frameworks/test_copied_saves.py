"""Programs that replace the Trainer's methods for saving."""

import errno
import shutil
from pathlib import Path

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


def creating_its_directories():
    save_model = transformers.Trainer.save_model

    def create_and_save(trainer, output_dir, **options):
        Path(output_dir).mkdir()
        save_model(trainer, output_dir, **options)
        if trainer.state.global_step == 4:
            raise OSError(errno.ENOSPC, "No space left on device")

    transformers.Trainer.save_model = create_and_save
    with pytest.raises(OSError, match="No space"):
        programs.Script(max_steps=4, save_every=2).run("transformers")


def test_a_program_may_create_the_directory_itself_and_its_failed_save_is_deleted(endpoints, tmp_path):
    Job(endpoints, tmp_path, creating_its_directories).run()
    assert [each.name for each in (tmp_path / "saved").glob("checkpoint-*")] == ["checkpoint-2"]
