"""The parts of `raftkv-chaos rehearse` that need no torch. tests/frameworks/test_rehearse.py runs real trainings."""

import math
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftkv_chaos.command import cli
from raftkv_chaos.rehearse.compare import Comparison, first_outside_stream
from raftkv_chaos.rehearse.mirror import Mirror
from raftkv_chaos.rehearse.testbed import imports_of
from raftkv_chaos.rehearse.trace import Update, WorldUpdate


def run(*steps, **last):
    """A step is a word for each worker, and a sample is a letter. `last` changes the last update of the last worker."""
    updates = []
    for step, words in enumerate(steps, 1):
        gradient = {"w": [sum(ord(each) for each in set(words) - {" "})]}
        ranks = [
            Update([*word], [0.1], [], {"w": [step - 1]}, gradient, {"w": [step]}, {}, [f"after {step}"])
            for word in words.split()
        ]
        updates.append(WorldUpdate(1, step, 0, 0, ranks))
    ranks[-1] = replace(ranks[-1], **last)
    return updates


@pytest.mark.parametrize(
    ("found", "difference"),
    [
        (run("ab cd", "hgfe", weights={"w": [2.001]}), "None"),
        (run("ab cd", "e f g h e"), "None"),
        (run("ab cd"), "step 2, steps: it was never trained"),
        (run("ab cd", "ef gh", "ij kl"), "step 3, steps"),
        (run("ab cd", "ef gi"), "step 2, samples: 1 of 4"),
        (run("ab cd", "ef"), "step 2, number of samples: 2 instead of 4"),
        (run("ab cd", "ef ef"), "step 2, repeated samples: two workers"),
        (run("ab cd", "ab cd"), "step 2, repeated samples: 4 of 4"),
        (run("ab cd", "ef gh", rates=[0.2]), "step 2, learning rate"),
        (run("ab cd", "ef gh", weights={"w": [2.000001]}), "step 2, replicas: w"),
        (run("ab cd", "efgh", weights={"w": [math.inf]}), "step 2, weights: w"),
        (run("ab cd", "ef gh", gradients={}, generators=["other"]), "step 2, random draws"),
    ],
)
def test_the_first_difference_is_named(found, difference):
    assert str(Comparison(run("ab cd", "ef gh"), 0.01).first(found)).startswith(difference)


@pytest.mark.parametrize(
    ("steps", "step"),
    [("abcd efgh", None), ("abc def ghi", None), ("a b c", None), ("abab efef", 1), ("abcd ghij", 2), ("abcdefxyz", 1)],
)
def test_steps_of_another_size_must_read_the_same_stream(steps, step):
    assert first_outside_stream(run(*steps.split()), run("ab", "cd", "ef", "gh")) == step


def test_the_same_values_in_other_rows_are_the_same_samples():
    assert Comparison(run("ab cd", checksum=7), 0.01).first(run("x y", checksum=7)).quantity == "gradients"


def test_a_mirror_has_everything_but_the_hidden_paths(tmp_path):
    for name in ("data/a", "work/out/run6/b", "work/out/run7/c"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    mirror = Mirror(tmp_path / "run")
    mirror.build(tmp_path / "work", [str(tmp_path / "work/out/run7")])
    work = mirror.private(tmp_path / "work")
    assert [(work / name).exists() for name in ("../data/a", "out/run6/b", "out/run7/c")] == [True, True, False]
    assert (work / "out/run7").resolve().is_relative_to(mirror.root)


def test_only_arguments_that_lead_to_a_hidden_path_move():
    moved = [Mirror(Path("/run")).argument(each, ["/out/a"]) for each in ("/out/", "--to=/out/a/b", "/outer", "out", "")]
    assert moved == ["/run/files/out/", "--to=/run/files/out/a/b", "/outer", "out", ""]


@pytest.mark.parametrize("start", [b"", b"\xef\xbb\xbf", b"# coding: latin-1\r\n# \xe9\r\n"])
def test_frameworks_are_preloaded_until_the_script_uses_its_environment(tmp_path, start):
    source = b"import own, torch.nn\ndef f():\n    from trl import SFTTrainer\nos.environ['HF_HOME'] = 'x'\nimport datasets"
    (tmp_path / "train.py").write_bytes(start + source)
    assert imports_of(tmp_path / "train.py") == ["torch.nn", "trl.SFTTrainer"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [("python train.py", "without python or torchrun"), ("--timeout soon x", "such as 90"), ("--checks kil x", "Choose from")],
)
def test_a_wrong_command_line_says_what_to_write(arguments, error):
    result = CliRunner().invoke(cli, ["rehearse", *arguments.split()])
    assert result.exit_code == 2
    assert error in result.output
