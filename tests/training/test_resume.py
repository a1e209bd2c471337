"""Manifests, and the choice of a checkpoint from them and from the cluster's record."""

import io
import json
import shutil
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv._runtime.clock import ManualClock
from raftkv.errors import ConfigError
from raftkv.training import manifest
from raftkv.training.batches import Batching
from raftkv.training.fence import Fence
from raftkv.training.late_files import Wait
from raftkv.training.manifest import START, Launch, Manifest, Origin, Progress, World
from raftkv.training.resume import Record, Training, choose, choose_from_other_job, free_location, latest_job, warning_about


def save(folder, step, job="run", training="1", **others):
    location = folder / f"{job}-{training}-{step}"
    location.mkdir(parents=True)
    (location / "weights").write_bytes(bytes(range(200)))
    others = {"serial": step, "job_step": step, "announced": True, "files": manifest.summarize(str(location))} | others
    saved = Manifest(str(location), step, job, str(folder), training, **others)
    saved.write()
    return saved


def record_of(*saved):
    return Record(frozenset(each.job_step for each in saved), saved[-1].location if saved else "")


def chosen(folder, record=None, job="run", name="1", number=0):
    usable = choose(Training(job, str(folder), name, number), record or Record()).usable
    return usable[0].step if usable else None


def test_a_manifest_reads_back_for_a_folder_and_for_a_file(tmp_path):
    saved = save(tmp_path, 5, progress=Progress(2, Batching(1, 2, 4), 1, 2, 3, "order", evaluation_due=True))
    (tmp_path / "last.ckpt").write_text("weights")
    (
        of_file := replace(saved, location=str(tmp_path / "last.ckpt"), files=manifest.summarize(str(tmp_path / "last.ckpt")))
    ).write()
    assert [manifest.read(each) for each in manifest.locations_in(str(tmp_path))] == [of_file, saved]
    assert of_file.damage() == saved.damage() == ""
    (tmp_path / "last.ckpt").unlink()
    manifest.remove_orphans(str(tmp_path))
    assert list(tmp_path.iterdir()) == [Path(saved.location)]


def test_a_job_finds_its_checkpoints_without_a_record_also_in_a_moved_folder(tmp_path):
    save(tmp_path / "old [1]", 10), save(tmp_path / "old [1]", 20), save(tmp_path / "old [1]", 30, job="other")
    assert chosen(tmp_path / "old [1]") == 20
    assert chosen(shutil.move(tmp_path / "old [1]", tmp_path / "new")) == 20


def test_only_an_explicit_discard_discards(tmp_path):
    record = record_of(save(tmp_path, 10))
    save(tmp_path, 30)
    assert chosen(tmp_path, record) == 30, "as after a restore of the cluster"
    assert chosen(tmp_path, replace(record, discarded={30: 7})) == 10
    assert chosen(tmp_path, Record(discarded={10: 7, 30: 7})) is None


@pytest.mark.parametrize(("world", "step"), [(("a", 8), 30), (("a", 7), 10), (("b", 8), 10)])
def test_a_discard_spares_only_the_save_of_a_later_world_of_its_cluster(tmp_path, world, step):
    record = replace(record_of(save(tmp_path, 10)), discarded={30: 7}, identity="a")
    save(tmp_path, 30, launch=Launch("", {}, World(2, world[1], "node", 0, world[0])))
    assert chosen(tmp_path, record) == step


def test_a_checkpoint_that_release_0_9_would_call_discarded_needs_a_choice(tmp_path):
    record, training = record_of(save(tmp_path, 10, origin=None)), Training("run", str(tmp_path), "1", 0)
    later = save(tmp_path, 30, origin=None)
    with pytest.raises(ConfigError, match=f"lacks {later.location}.*move it out.*RAFTKV_RESUME_FROM=latest"):
        choose(training, record)
    assert choose(replace(training, has_consent=True), record).usable[0].step == 30
    save(tmp_path, 20, serial=31)
    assert [each.step for each in choose(training, record).usable] == [20, 10]


def test_the_checkpoints_that_a_training_has_left_behind_are_no_fallback(tmp_path):
    save(tmp_path, 4), save(tmp_path, 8)
    saved = save(tmp_path, 6, serial=9, origin=Origin(8))
    assert choose(Training("run", str(tmp_path), "1", 0), Record()).usable == [saved]


def test_the_latest_job_of_a_folder_is_not_guessed(tmp_path):
    training, old = Training("new", str(tmp_path), "1", 0), [save(tmp_path, 4, job, origin=None) for job in "ab"]
    assert latest_job(training, old[:1]) == "a"
    assert latest_job(replace(training, job="b"), old) == "b"
    assert latest_job(replace(training, job="b"), [*old, save(tmp_path, 2, "c", serial=5)]) == "c"
    with pytest.raises(ConfigError, match="jobs a and b"):
        latest_job(training, old)


def test_trainings_have_their_own_checkpoints(tmp_path):
    record = record_of(save(tmp_path / "a", 10, ended="finished"), save(tmp_path / "a", 5, training="2", number=1, job_step=15))
    assert [chosen(tmp_path / "a", record, name=str(number + 1), number=number) for number in range(3)] == [10, 5, None]
    assert chosen(tmp_path / "b", record, number=1) is None


def test_a_later_training_does_not_miss_what_an_earlier_one_has_rotated(tmp_path):
    record = record_of(rotated := save(tmp_path, 10))
    save(tmp_path, 20)
    shutil.rmtree(rotated.location)
    assert chosen(tmp_path, record, name="2", number=1) is None


def test_a_folder_with_a_new_name_continues_an_unfinished_training_only(tmp_path):
    saved = save(tmp_path / "monday", 10)
    assert chosen(tmp_path / "tuesday", record_of(saved)) == 10
    replace(saved, ended="finished").write()  # the program skips the folds that it has done
    assert chosen(tmp_path / "tuesday", record_of(saved)) is None


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("weights", b"short", "weights has 5 of 200 bytes"),
        ("weights", bytes(200), "weights has changed"),
        ("weights", None, "weights is missing"),
        (manifest.NAME, None, "manifest is missing"),
        (manifest.NAME, b'{"format": 1, "st', "manifest is missing or unreadable"),
        (manifest.NAME, b"[]", "manifest is missing or unreadable"),
        (manifest.NAME, b"\xff", "manifest is missing or unreadable"),
    ],
)
def test_a_damaged_checkpoint_is_skipped_with_the_reason_and_the_last_one_is_an_error(tmp_path, name, content, reason):
    def damage(saved):
        path = Path(saved.location, name)
        path.unlink() if content is None else path.write_bytes(content)

    older, latest = save(tmp_path, 10), save(tmp_path, 20)
    damage(latest)
    choice = choose(Training("run", str(tmp_path), "1", 0), record_of(older, latest))
    assert (choice.usable, reason in choice.messages[0], Path(latest.location).exists()) == ([older], True, True)
    damage(older)
    with pytest.raises(ConfigError, match="no intact checkpoint"):
        chosen(tmp_path, record_of(older, latest))


def zipped():
    with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
        archive.writestr("data.pkl", "weights")
    return content.getvalue()


def safetensors():
    header = json.dumps({"__metadata__": {}, "weight": {"data_offsets": [0, 40]}}).encode()
    return len(header).to_bytes(8, "little") + header + bytes(40)


@pytest.mark.parametrize(
    ("name", "content"), [("model.pt", zipped()), ("model.safetensors", safetensors())], ids=["zip", "safe"]
)
@pytest.mark.parametrize("size", [0, 20, -1])
def test_recorded_checkpoints_without_manifests_are_of_the_first_training_and_checked_too(tmp_path, name, content, size):
    for step in (10, 20):
        (tmp_path / f"{step}{name}").write_bytes(content)
    record = Record(
        frozenset({10, 20}), without_manifest=[Manifest(str(tmp_path / f"{step}{name}"), step) for step in (20, 10)]
    )
    assert (chosen(tmp_path, record), chosen(tmp_path, record, number=1)) == (20, None)
    (tmp_path / f"20{name}").write_bytes(content[:size])
    assert chosen(tmp_path, record) == 10


def test_a_new_job_is_warned_and_overwrites_nothing(tmp_path):
    saved, training = save(tmp_path, 10), Training("new", str(tmp_path), "1", 0)
    choice = choose(training, Record())
    assert choice.usable == []
    assert f"{tmp_path} has checkpoints of job run, up to step 10" in warning_about(training, choice.others, [])
    assert [free_location(saved.location, job, "1") for job in ("run", "new")] == [saved.location, f"{saved.location}-2"]


def test_only_a_later_world_of_the_same_job_takes_a_folder(tmp_path):
    Fence(str(tmp_path), "a/run", 90).claim()  # on another cluster
    old, new, other = (Fence(str(tmp_path), job, token) for job, token in [("a/run", 5), ("a/run", 7), ("other", 9)])
    for fence in (other, old):
        fence.claim()
        assert (old.is_lost(), new.is_lost()) == (False, False)
    new.claim()
    assert (old.is_lost(), new.is_lost(), other.is_lost()) == (True, False, False)


def test_later_fields_are_ignored_and_a_later_format_is_refused(tmp_path):
    path = Path((saved := save(tmp_path, 10)).location, manifest.NAME)
    path.write_text(json.dumps(json.loads(path.read_text()) | {"later": 1}))
    assert manifest.read(saved.location) == saved
    path.write_text('{"format": 2}')
    with pytest.raises(ConfigError, match="upgrade raftkv"):
        chosen(tmp_path)


def test_urls_have_manifests_too(tmp_path):
    files = pytest.importorskip("fsspec", reason="torch brings it").filesystem("memory")
    folder = f"memory://{tmp_path.name}/run"
    files.pipe_file(f"{folder}/10/weights", b"weights")
    Manifest(f"{folder}/10", 10, "run", folder, "1", serial=1, files=manifest.summarize(f"{folder}/10")).write()
    assert chosen(folder) == 10
    files.pipe_file(f"{folder}/10/weights", b"w")
    with pytest.raises(ConfigError, match="has 1 of 7 bytes"):
        chosen(folder)


def test_removal_includes_the_temporary_manifest_of_a_killed_writer(tmp_path):
    for name in ("a[1].ckpt", "a[1].ckpt.raftkv.json", "a[1].ckpt.raftkv.json.0f.tmp", "a1.ckpt.raftkv.json.0f.tmp"):
        (tmp_path / name).touch()
    manifest.remove(str(tmp_path / "a[1].ckpt"))
    assert [each.name for each in tmp_path.iterdir()] == ["a1.ckpt.raftkv.json.0f.tmp"]


def test_a_new_folder_after_a_finished_training_may_be_that_of_the_next_fold(tmp_path):
    record = record_of(save(tmp_path / "run_20260131_0915", 10, ended="finished"))
    training = Training("run", str(tmp_path / "run_20260131_0930"), "1", 0)
    choice = choose(training, record)
    assert not choice.usable
    assert f"has finished a training in {tmp_path / 'run_20260131_0915'}" in choice.messages[0]
    assert "use the earlier folder at each start" in choice.messages[0]
    assert choose(replace(training, folder=str(tmp_path / "run_20260131_0915")), record).usable[0].ended
    assert not choose(replace(training, number=1), record).messages


def test_the_early_stop_of_another_job_holds_only_while_that_is_within_a_later_training(tmp_path):
    training = Training("run", str(tmp_path), "1", 0)
    stopped = save(tmp_path, 10, ended="early")
    assert choose_from_other_job(training, record_of(stopped)).usable[0].ended == ""
    later = save(tmp_path, 5, training="2", number=1, job_step=15)
    assert choose_from_other_job(training, record_of(stopped, later)).usable[0].ended == "early"


def test_a_file_that_is_overwritten_is_a_checkpoint_before_and_after_the_write_but_not_within(tmp_path):
    path = tmp_path / "last.ckpt"
    path.write_bytes(zipped().replace(b"weights", b"earlier"))
    old = Manifest(str(path), 10, "run", str(tmp_path), "1", serial=1, files=manifest.summarize(str(path)))
    old.write()
    replace(old, step=20, serial=2, files={}).write_before_overwriting()
    assert chosen(tmp_path) == 10
    for size in (0, 2, -1):
        path.write_bytes(zipped()[:size])
        with pytest.raises(ConfigError, match="no intact checkpoint"):
            chosen(tmp_path)
    path.write_bytes(zipped())
    assert chosen(tmp_path) == 20


def test_a_stop_by_the_program_falls_outside_its_run_and_the_epoch_goes_on(tmp_path):
    save(tmp_path / "mid", 9, serial=1, progress=Progress(epoch=1, epoch_step=1))
    (tmp_path / "mid/run-1-9").rename(within := tmp_path / "within")
    last = save(tmp_path, 9, serial=2, progress=Progress(epoch=2), ended="early", stopped_in=World(1, 5, "a", 0))
    training = Training("run", str(tmp_path), "1", 0)
    assert choose(training, record_of(last)).usable[0] == last
    later = choose(training, record_of(last), lambda _: False).usable
    assert [(each.location, each.ended) for each in later] == [(str(within), ""), (last.location, "")]


@pytest.mark.parametrize(("announced", "ended"), [(True, ""), (False, "early")])
def test_a_stop_falls_in_a_new_cluster_that_has_formed_an_equal_world(tmp_path, announced, ended):
    save(tmp_path, 9, ended="early", stopped_in=World(1, 6, "a", 0), announced=announced)
    assert choose(Training("run", str(tmp_path), "1", 0), Record(), lambda _: True).usable[0].ended == ended


def test_a_training_that_has_gone_to_its_start_uses_that_checkpoint_only_as_a_last_resort(tmp_path):
    save(tmp_path, 3, rejected=True, fallback_step=START)
    assert chosen(tmp_path) is None
    later = save(tmp_path, 6)
    assert chosen(tmp_path) == 6
    Path(later.location, "weights").write_text("")
    assert chosen(tmp_path) == 3


def test_choosing_compares_no_pairs_of_checkpoints(tmp_path, monkeypatch):
    saved = [save(tmp_path, step, unfinished=step % 3 == 0, stopped_in=World(1, 5, "a", 0)) for step in range(1, 62)]
    comparisons = []
    monkeypatch.setattr(Manifest, "__eq__", lambda *pair: comparisons.append(pair))
    assert chosen(tmp_path) == 61
    assert len(comparisons) <= len(saved)


def test_the_manifest_of_a_file_that_another_job_still_uploads_is_no_orphan(tmp_path):
    for job in ("run", "other"):
        Manifest(str(tmp_path / f"{job}.ckpt"), 1, job, str(tmp_path)).write()
    manifest.remove_orphans(str(tmp_path), lambda orphan: orphan.job == "run")
    assert [each.name for each in tmp_path.iterdir()] == ["other.ckpt.raftkv.json"]


def test_files_that_never_arrive_delay_a_process_once(monkeypatch):
    monkeypatch.setenv("RAFTKV_STORAGE_TIMEOUT", " 2m")
    clock = ManualClock()
    wait = Wait(clock, clock.advance)
    list(wait.attempts())
    assert len(list(wait.attempts())) == 1
    assert clock.now() == 120
    monkeypatch.setenv("RAFTKV_STORAGE_TIMEOUT", "long")
    with pytest.raises(ConfigError, match="write seconds"):
        Wait()


@pytest.mark.parametrize(("state", "is_kept"), [("", False), ('{"global_', False), ("{}", True)])
def test_a_marked_save_is_kept_only_for_a_whole_last_file(tmp_path, state, is_kept):
    Manifest(str(tmp_path / "checkpoint-2"), 2, "run", str(tmp_path), "1", serial=1).write_ahead(is_folder=True)
    (tmp_path / "checkpoint-2/trainer_state.json").write_text(state)
    choice = choose(Training("run", str(tmp_path), "1", 0), Record())
    assert (bool(choice.skipped), bool(choice.refused)) == (is_kept, not is_kept)
