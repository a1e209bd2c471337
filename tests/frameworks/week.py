"""Draws a week of a user's actions from a seed, and checks each launch:

1. It ends with the weights of an undisturbed run without raftkv, from the checkpoint that it names or consents to, if any. A launch
   that continues an interrupted one inherits its weights. Otherwise it fails before it changes a file, and names a remedy.
2. It does not fail if it repeats an unfinished launch, is a restart or a retry, consents, newly names a checkpoint, or has a new
   id and a new folder. A new id in a used folder fails without consent.
3. It leaves as many of the latest usable checkpoints as the framework alone would, and does not train its own saved steps again.
"""

import json
import re
import shutil
from dataclasses import asdict, replace
from itertools import count
from pathlib import Path
from random import Random

from raftkv.client.jobs.participant import channel_of
from raftkv.training import resume
from tests.cli.commands import raftkv, restore
from tests.frameworks import week_programs
from tests.frameworks.week_programs import CRASHED, EVALUATION_LOG, EXPORT, FOUND, LAST, Command, Settings, checkpoints_in
from tests.frameworks.worlds import FORKS, PATIENCE_S, Job, work

LAUNCHES = 6
HOOKS = {"transformers": ["", EXPORT, EVALUATION_LOG], "lightning": ["", LAST], "loop": [""]}


class Launch(Job):
    """The worlds of one agent, or a process without an agent."""

    def __init__(self, cluster, project, settings, command, attempt=0):
        super().__init__(",".join(cluster.endpoints), project, week_programs.main, settings=settings, command=command)
        self.name, self._attempt, self._agent = command.job, attempt, {}

    def _forked(self, nodes, workers_of_node, options, variables):
        (node,) = nodes
        start = channel_of(node._inner).start._replace(attempt=self._attempt)
        start = start._replace(revision=min(start.revision, node.round.token))
        self._agent = self._agent or start.environment()
        return super()._forked(nodes, workers_of_node, options, variables | self._agent)

    def run_alone(self, variables, **options):
        for name in ("log", "events"):
            (self.folder / name).write_text("")
        self._processes = [
            process := FORKS.Process(target=work, args=(self.folder, variables, self.program, self.options | options))
        ]
        process.start()
        process.join(PATIENCE_S)
        process.kill()
        return self._result()


def files_in(project):
    return {str(each.relative_to(project)): each.read_bytes() for each in project.glob("out/**/*") if each.is_file()}


def copy(source, target):
    remove(target)
    (shutil.copytree if source.is_dir() else shutil.copy)(source, target)


def remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)


def names(checkpoints):
    return " ".join(Path(each.path).name for each in checkpoints) or "nothing"


def has_path(command):
    return command.resume not in {"", LAST, FOUND}


class Week:
    def __init__(self, cluster, root, framework, seed):
        self.cluster, self.root, self.project = cluster, root, root / "project"
        self.project.mkdir()
        self.random = random = Random(f"{framework} {seed}")
        choice, self.numbers = random.choice, count(1)
        best = framework != "loop" and self.chance(0.3)
        self.settings = Settings(
            framework, choice([None, 1, 1, 2, 3]), choice([2, 3, 4]), self.chance(0.5), best, choice(HOOKS[framework])
        )
        self.is_embedded, self.has_scheduler = self.chance(0.4), self.chance(0.5)
        self.story = [
            f"seed {seed}, {'embedded' if self.is_embedded else 'standalone'} cluster, {self.settings}",
            str(Command()),
        ]
        self.command = Command()
        """Of the last launch that has not failed."""
        self.unfinished = None
        """That command, if it was interrupted and nothing else has trained in its folder since."""
        self.submission, self.attempt = "", 0
        self.writers, self.promised = {}, {}
        """By checkpoint: the command that has saved it, and the weights with which that launch may end."""
        self.succeeded, self.used_names, self.oracles = set(), set(), {}
        self.results = {}
        self.found_names = set()
        """The paths that the script has found and passed itself. They are no new names either."""
        self.folder_backup, self.snapshot = None, root / "snapshot"

    def chance(self, probability):
        return self.random.random() < probability

    def checkpoints(self, folder=None):
        return checkpoints_in(self.project, folder or self.command.folder)

    def writer(self, checkpoint):
        return self.writers.get(checkpoint, Command(job=""))

    def run(self):
        chores = [self.move_project, self.export, self.evaluate, self.delete_old, self.run_without_raftkv]
        chores += [self.back_up_or_restore_folder] * 2 + [self.restore_cluster] * (0 if self.is_embedded else 2)
        self.launch(self.command)
        for _ in range(LAUNCHES - 1):
            if self.checkpoints() and not (self.is_embedded or self.snapshot.exists()):
                self.story.append("back up the cluster")
                raftkv(self.cluster.nodes, "snapshot", "save", self.snapshot)
            for chore in self.random.sample(chores, self.random.randint(0, 3)):
                if self.checkpoints():
                    chore()
            self.relaunch()
        if self.unfinished:
            self.launch(self.unfinished, is_disturbed=False)

    # --- launches

    def relaunch(self):
        is_repeated = self.chance(0.5 if self.unfinished else 0.15)
        command = self.command if is_repeated else self.changed(self.command)
        if command != self.unfinished and not self.can_name(command):
            command = replace(command, resume="")
        is_retry = command == self.command and bool(self.submission) and self.chance(0.5)
        if not self.launch(command, is_retry=is_retry) and self.chance(0.6):
            number = next(self.numbers)
            anew = replace(command, job=f"job-{number}", folder=f"out/{number}", resume="")
            self.launch(self.random.choice([anew, replace(command, consent=True)]))

    def changed(self, command):
        number, saved = next(self.numbers), self.checkpoints()
        changes = [{"lr": round(0.1 / (number + 1), 4)}, {"seed": number}, {"epochs": command.epochs + 1}]
        changes += [{"job": f"job-{number}"}, {"folder": f"out/{number}"}, {"consent": not command.consent}]
        for change in self.random.sample(changes, self.random.choice([0, 1, 1, 2])):
            command = replace(command, **change)
        if self.settings.framework != "loop" and self.chance(0.5):
            paths = [each.path for each in saved if each.step <= saved[-1].step and each.path not in self.used_names]
            command = replace(command, resume=self.random.choice(["", LAST, FOUND, *paths[-1:], *paths[:-1][-2:]]))
        return command

    def can_name(self, command):
        """A fixed name may outlast its checkpoint."""
        saved = self.checkpoints(command.folder)
        if not has_path(command):
            return bool(saved) or command.resume != LAST
        return (self.project / command.resume).exists() or (bool(saved) and self.writer(saved[-1]).resume == command.resume)

    def launch(self, command, *, is_retry=False, is_disturbed=True):
        """Returns whether it has started to train."""
        submission = self.submission if is_retry else f"submission-{next(self.numbers)}" * self.has_scheduler
        attempt = self.attempt + 1 if is_retry else 0
        changes = ", ".join(
            f"{name}={value!r}" for name, value in asdict(command).items() if value != getattr(self.command, name)
        )
        self.story.append(f"{'retry' if is_retry else 'launch'} with {changes or 'no change'}")
        launch = Launch(self.cluster, self.project, self.settings, command, attempt)
        variables = {"RAFTKV_SUBMISSION": submission, resume.RESUME_FROM: "latest" * command.consent}
        must_start = is_retry or command == self.unfinished or self.is_always_allowed(command)
        for may_restart in (True, False):
            fault = self.draw_fault("crash", "SIGTERM") if is_disturbed else None
            if command.resume in {FOUND, LAST} and (saved := self.checkpoints(command.folder)):
                self.found_names |= {saved[-1].path, max(saved, key=lambda each: each.step).path}
            outcome = self.check(command, must_start, launch.run, fails=None, variables=variables, fault=fault)
            self.used_names |= set() if outcome == "failed" else {command.job, command.resume}
            if outcome in {"succeeded", "stopped"} or not may_restart or self.chance(0.6):
                break
            self.story.append("restart")
            must_start = outcome == "crashed"
        if outcome == "succeeded":
            self.succeeded.add(command)
            resume.mark_succeeded(command.job, str(self.project / command.folder))
        if self.is_embedded:
            launch.forget()
        elif outcome == "succeeded":
            launch.reopen()
        if outcome != "failed":
            self.command, self.unfinished = command, None if command in self.succeeded else command
            self.submission, self.attempt = submission, attempt
        return outcome != "failed"

    def draw_fault(self, *kinds):
        if self.chance(0.25):
            return None
        place = "evaluation" if self.settings.framework != "loop" and self.settings.evaluates and self.chance(0.25) else "step"
        return self.random.choice(kinds), place, self.random.randint(1, 7 if place == "step" else 3)

    def is_always_allowed(self, command):
        saved = self.checkpoints(command.folder)
        if command.consent or (has_path(command) and command.resume not in self.used_names | self.found_names):
            return True
        return command.resume in {LAST, FOUND} if saved else command.job not in self.used_names

    # --- the checks

    def check(self, command, must_start, run, **options):
        """Runs one world, and returns its outcome."""
        week_programs.age(self.project / command.folder)
        copy(self.project, earlier := self.root / "earlier")
        world = run(**options)
        (code,), steps, saved = world.codes, world.of("finished steps"), self.checkpoints(command.folder)
        outcome = {0: "succeeded" if world.weights else "stopped", CRASHED: "crashed"}.get(code, "failed")
        trained = f"steps {steps[0] + 1} to {steps[-1] + 1}" if steps else "no step"
        cause = " ({} in {} {} of the process)".format(*options["fault"] or "???") * (outcome in {"crashed", "stopped"})
        self.story[-1] += f": {trained}, {outcome}{cause}, leaves {names(saved)}"
        self.story += [f"    {line}" for line in world.output.splitlines() if line.startswith("raftkv: ") or "Error: " in line]
        if outcome == "failed":
            has_lost_its_folder = command.folder != "out/0" and not saved and "has no intact checkpoint" in world.output
            assert not must_start or has_lost_its_folder, "this launch must not fail"
            changed = {name for name, _ in files_in(earlier).items() ^ files_in(self.project).items()}
            assert not changed, f"the failed launch has changed {sorted(changed)}"
            assert "another folder" in world.output.rpartition("Error: ")[2], "the error names no remedy"
            return outcome
        expected = self.expected_weights(command, earlier)
        if (
            command.consent and not steps and (earlier / command.folder / EXPORT).exists()
        ):  # the export may be the last checkpoint
            expected = [*expected, self.results.get(command.folder)]
        assert outcome != "succeeded" or world.weights in expected, "the weights are not those of an undisturbed run"
        self.results[command.folder] = world.weights if outcome == "succeeded" else None
        if before := checkpoints_in(earlier, command.folder):
            assert command.job in self.used_names or command.consent or command.resume, "a new id has entered a used folder"
            is_continued = bool(steps) and self.writer(before[-1]) == command
            assert not is_continued or steps[0] >= before[-1].step, f"the launch has skipped its own {before[-1].path}"
        for each in {*saved} - {*before}:
            self.writers[each], self.promised[each] = command, expected
        if outcome == "succeeded" and steps:
            steps = [*steps, steps[-1] + 1]
            if self.settings.best and self.settings.limit == 1 and has_path(command) and not saved:
                return outcome  # the Trainer keeps only its best checkpoint, which is in another folder
        self.check_retention(before, steps, saved, has_export=any(self.project.glob(f"{command.folder}/{EXPORT}")))
        return outcome

    def expected_weights(self, command, project):
        """Several, where more than one checkpoint may count as the last."""
        saved = checkpoints_in(project, command.folder)
        own = [each for each in saved if replace(self.writer(each), consent=command.consent) == command]
        consents = command.consent or command.resume in {LAST, FOUND}
        if own and (own[-1] == saved[-1] or not consents):
            return self.promised[own[-1]]
        is_new_name = [self.writers[each].resume for each in saved if each in self.writers][-1:] != [command.resume]
        if has_path(command) and (is_new_name or not consents):
            sources = [each for each in checkpoints_in(project, "out") if each.path == command.resume]
        elif consents and saved:
            sources = {saved[-1], max(reversed(saved), key=lambda each: each.step) if command.resume else saved[-1]}
        else:
            of_job = [each for each in checkpoints_in(project, "out") if self.writer(each).job == command.job]
            sources = [None, *of_job[-1:] * command.consent]
        if command.resume.endswith("/last.ckpt"):  # by its path too, it means the latest usable one
            sources = [*sources, *saved[-1:]]
        # Only raftkv repeats an interrupted evaluation, which may find the best model.
        same = [each for each in sources if replace(self.writer(each), resume=command.resume) == command]
        inherited = [weights for each in same if each in self.promised for weights in self.promised[each]]
        return [*(self.oracle(command, project, each) for each in sources), *inherited]

    def oracle(self, command, project, source):
        key = command.lr, command.epochs, command.seed, source
        if key not in self.oracles:
            remove(folder := self.root / "oracle")
            if source:
                copy(project, folder)
                for state in folder.rglob("trainer_state.json"):  # without raftkv, the best checkpoint's path is relative
                    state.write_text(re.sub(f'"{re.escape(str(self.root))}/[^/]+/', '"', state.read_text()))
            launch = Launch(self.cluster, folder, self.settings, replace(command, resume=source.path if source else ""))
            world = launch.run_alone({}, is_oracle=True)
            assert world.weights, f"the oracle has failed: {world.output}"
            self.oracles[key] = world.weights
        return self.oracles[key]

    def check_retention(self, before, steps, after, *, has_export):
        """`steps`: the step at which the world has begun, and those that it has certainly finished and saved if that was due."""
        settings = self.settings
        earlier = {each.step for each in before if not steps or each.step <= steps[0]}
        due = sorted((step for step in earlier | {*steps[1:]} if step % settings.every == 0), reverse=True)
        assert after or not (before or due), "no usable checkpoint is left"
        if settings.limit and settings.framework == "transformers":  # the best checkpoint and the export count for the limit
            due = due[: max(settings.limit - has_export, 1) - settings.best]
        elif settings.limit:
            due = [] if settings.best else due[: settings.limit]
        left = sorted({each.step for each in after}, reverse=True)
        is_kept = len(left) >= len(due) and all(kept >= step for kept, step in zip(left, due, strict=False))
        assert is_kept, f"the framework alone would leave the steps {due}"

    # --- between launches

    def run_without_raftkv(self):
        """`checkpoint.steps` follows the rules of a launch there too."""
        is_loop = self.settings.framework == "loop"
        command = self.command if is_loop else replace(self.command, resume=FOUND)
        launch, fault = Launch(self.cluster, self.project, self.settings, command), self.draw_fault("crash")
        self.story.append("run with plain python")
        if is_loop:
            variables = {resume.RESUME_FROM: "latest" * command.consent}
            self.check(command, command.consent, launch.run_alone, variables=variables, fault=fault)
        else:
            launch.run_alone({}, fault=fault)
            self.story[-1] += f": leaves {names(self.checkpoints())}"
        self.unfinished, self.submission = None, ""

    def move_project(self):
        self.story.append("move the project")
        self.project = self.project.rename(self.root / f"project-{next(self.numbers)}")

    def export(self):
        source = self.project / self.random.choice(self.checkpoints()).path
        target = self.random.choice([source.parent, self.project]) / (EXPORT + source.suffix)
        self.story.append(f"copy {source.name} to {target.relative_to(self.project)}")
        copy(source, target)

    def evaluate(self):
        self.story.append("an evaluation appends to a log in or beside each checkpoint")
        for path in (self.project / each.path for each in self.checkpoints()):
            with (path / EVALUATION_LOG if path.is_dir() else path.with_suffix(".log")).open("a") as log:
                log.write("evaluated\n")

    def delete_old(self):
        *old, latest = self.checkpoints()
        needed = {self.command.resume}
        if (state := self.project / latest.path / "trainer_state.json").exists():
            needed.add(f"{self.command.folder}/checkpoint-{json.loads(state.read_text())['best_global_step']}")
        for each in old:
            if each.step < latest.step and each.path not in needed:
                self.story.append(f"delete {each.path}")
                remove(self.project / each.path)

    def back_up_or_restore_folder(self):
        folder, backup = self.project / self.command.folder, self.root / "backup"
        if self.folder_backup is None or self.folder_backup.folder != self.command.folder:
            self.story.append("back up the folder")
            copy(folder, backup)
            self.folder_backup = self.command
            return
        self.story.append("restore the folder")
        copy(backup, folder)
        if self.writer(self.checkpoints()[-1]) != self.command or self.folder_backup is not self.command:
            self.unfinished, self.submission = None, ""

    def restore_cluster(self):
        self.story.append("restore the cluster")
        restore(self.cluster, self.snapshot)
