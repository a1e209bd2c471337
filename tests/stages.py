"""`make test-all`: runs every test, in stages that resume after an interruption.

Each stage is one call of make. Its output and its result are in build/test-all.
"""
# ruff: noqa: T201 (a program, and it prints)

import argparse
import json
import os
import shlex
import signal
import subprocess
import sys
import zlib
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

from raftkv._runtime.clock import SystemClock

ROOT = Path(__file__).parents[1]
LIMIT_S = 30 * 60
"""On two cores. A stage that takes longer needs more shards."""
STOP_S = 30
CLOCK = SystemClock()


class Stage(NamedTuple):
    name: str
    arguments: str
    """For make."""
    shard: str = "1/1"
    is_full: bool = True
    """False: a rerun of the gate's cases in another environment."""
    options: str = "--no-skips"
    """For pytest."""

    def sharded(self, count):
        return [self._replace(name=f"{self.name}-{number}", shard=f"{number}/{count}") for number in range(1, count + 1)]

    def command(self):
        return ["make", *shlex.split(self.arguments.format(shard=self.shard))]

    def environment(self):
        """Without the variables of the calling make that would leave out tests."""
        inherited = {name: value for name, value in os.environ.items() if name not in {"MAKEFLAGS", "TESTS", "PYTEST_ADDOPTS"}}
        return inherited | {
            "RAFTKV_CAMPAIGNS": "full" if self.is_full else "",
            "PYTEST_TIMEOUT": str(LIMIT_S),
            "PYTEST_OPTIONS": f"-rsfE --durations=30 --shard={self.shard} {self.options}",
        }


DRAWN_SAVES = "tests/torch/test_paired_saves.py::test_drawn_saves_are_as_safe_as_under_torch"
"""It runs so many launches at once that other tests beside it time out."""
WHOLE_SUITES = (
    *Stage("quick", "test").sharded(2),
    *Stage("slow", "test-slow").sharded(4),
    *Stage("torch", f"test-torch TESTS=--deselect={DRAWN_SAVES}").sharded(4),
    Stage("saves", f"test-torch TESTS={DRAWN_SAVES}"),
    *Stage("frameworks", "test-frameworks").sharded(3),
    Stage("gpu", "test-gpu"),
    Stage("jax", "test-jax"),
    Stage("torchft", "test-torchft types-frameworks"),
    Stage("ui", "test-ui"),
    Stage("kubernetes", "test-kubernetes"),
    Stage("software", "test-software"),
    Stage("client", "test-client"),
    Stage("installed", "test-lowest LOWEST_TESTS="),
)
"""Together they have every case."""
STAGES = (
    *WHOLE_SUITES,
    *Stage("compiled", "test-wheel").sharded(2),
    Stage("grpcio", "test-grpcio"),
    Stage("lowest", "test-lowest", is_full=False, options=""),
    *Stage("oldest-torch", "test-oldest-torch", is_full=False, options="").sharded(2),
    Stage("applications", "applications", options="--no-skips -n 3"),
    Stage("interop", "interop"),
    Stage("fuzz", "fuzz SEEDS=10000 LIVES=20"),
    *Stage("mutants", "mutants MUTANT_JOBS=2 MUTANT_OPTIONS=--shard={shard}").sharded(4),
)


class Result(NamedTuple):
    commit: str = ""
    outcome: str = "not run"
    seconds: int = 0
    failures: int = 0
    """Of all runs of the stage."""


class Runner:
    def __init__(self, root):
        self._root = root
        self._folder = root / "build/test-all"

    def commit(self):
        """With uncommitted changes, also their checksum."""
        changes = self._git("diff", "--binary", "HEAD")
        for name in self._git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0"):
            if (file := self._root / os.fsdecode(name)).is_file():
                changes += name + file.read_bytes()
        return self._git("rev-parse", "HEAD")[:8].decode() + (f"+{zlib.crc32(changes):08x}" if changes else "")

    def result(self, stage):
        file = self._folder / f"{stage.name}.json"
        return Result(**json.loads(file.read_text())) if file.exists() else Result()

    def has_passed(self, stage):
        return self.result(stage)[:2] == (self.commit(), "passed")

    def run(self, stage):
        self._folder.mkdir(parents=True, exist_ok=True)
        commit, failures, began = self.commit(), self.result(stage).failures, CLOCK.now()
        self._record(stage, Result(commit, "unfinished", 0, failures))
        log = self._folder / f"{stage.name}.log"
        print(f"{stage.name}: {shlex.join(stage.command())}, output in {log}", flush=True)
        has_failed = self._make(stage, log) != 0
        result = Result(commit, "FAILED" if has_failed else "passed", round(CLOCK.now() - began), failures + has_failed)
        if has_failed:
            log.with_suffix(f".failure-{result.failures}.log").write_bytes(log.read_bytes())
        self._record(stage, result)
        print(f"{stage.name}: {result.outcome} after {result.seconds} s", flush=True)

    def table(self, stages):
        rows = [("stage", "commit", "result", "time", "failed runs")]
        for stage in stages:
            commit, outcome, seconds, failures = self.result(stage)
            time = f"{seconds // 60}:{seconds % 60:02}{' (over the limit)' * (seconds > LIMIT_S)}" if seconds else ""
            rows.append((stage.name, commit, outcome, time, str(failures or "")))
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        rows.insert(1, ["-" * width for width in widths])
        return "\n".join(f"| {' | '.join(map(str.ljust, row, widths, strict=False))} |" for row in rows)

    def _make(self, stage, log):
        with log.open("wb") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            make = subprocess.Popen(stage.command(), cwd=self._root, env=stage.environment(), start_new_session=True, **streams)
        try:
            return make.wait()
        except KeyboardInterrupt:
            with suppress(ProcessLookupError, KeyboardInterrupt, subprocess.TimeoutExpired):
                os.killpg(make.pid, signal.SIGINT)  # pytest then ends the servers of its tests
                make.wait(STOP_S)
            with suppress(ProcessLookupError):
                os.killpg(make.pid, signal.SIGKILL)
            make.wait()
            raise

    def _record(self, stage, result):
        new = self._folder / f"{stage.name}.new"
        new.write_text(json.dumps(result._asdict()))
        new.replace(new.with_suffix(".json"))

    def _git(self, *arguments):
        return subprocess.check_output(["git", *arguments], cwd=self._root)


def named(name, stages):
    return [each for each in stages if name == each.name or fnmatch(each.name, f"{name}-[0-9]*")]


def main(arguments, stages=STAGES, root=ROOT):
    parser = argparse.ArgumentParser(description=__doc__, epilog='example: make test-all STAGES="torch slow-2"')
    parser.add_argument("names", nargs="*", metavar="STAGE", help="default: all; `slow` means all of its shards")
    parser.add_argument("--again", action="store_true", help="also run the stages that have passed at this commit")
    parser.add_argument("--table", action="store_true", help="only print the results")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if not named(name, stages)]:
        parser.error(f"no stage {unknown[0]}: choose from {', '.join(each.name for each in stages)}")
    chosen, runner = [each for name in options.names for each in named(name, stages)] or stages, Runner(root)
    try:
        for stage in () if options.table else chosen:
            if options.again or not runner.has_passed(stage):
                runner.run(stage)
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        print(runner.table(stages))
    return 0 if options.table or all(map(runner.has_passed, chosen)) else 1


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
