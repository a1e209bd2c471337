"""Checks the GPUs with nvidia-smi: their number, temperature, uncorrectable memory errors, and the recovery that their driver asks for."""

import csv
import re
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from raftkv.preflight.check import DEFAULT_TIMEOUT_S, CheckResult

ERRORS = "ecc.errors.uncorrected.volatile.total"
FIELDS = ("index", "name", "temperature.gpu", ERRORS)
"""Supported by all drivers."""
RETIRED = "retired_pages.pending"
REMAPPED = ("remapped_rows.pending", "remapped_rows.failure")
"""Driver 535 has these only in --query-remapped-rows, which names a GPU by its UUID."""
RECOVERY = "gpu_recovery_action"
"""`None`, or the remedy after a fault: `Reset`, `Reboot`, `Drain P2P`, `Drain and Reset`.

NVIDIA, "GPU Memory Error Management", Error Recovery and Response Flags.
"""
QUERIES = ((*FIELDS, RETIRED, *REMAPPED, RECOVERY), (*FIELDS, RETIRED, *REMAPPED), (*FIELDS, RETIRED, "uuid"), FIELDS)
"""From the newest drivers to the oldest."""
NOT_REPORTED = frozenset(
    {"n/a", "not supported", "insufficient permissions", "deprecated", "requested functionality has been deprecated"}
)
"""The texts that nvidia-smi prints, mostly in brackets, for a value that a healthy GPU lacks or withholds."""
UNKNOWN_FIELD = re.compile("is not a valid field|is not recognized|Invalid combination of input arguments")
"""nvidia-smi prints this if the driver is older than a field or an option."""
NOT_AVAILABLE = 3
"""nvidia-smi's exit code for an operation that the device lacks (its manual, Return Value). Row remapping begins with Ampere."""
FLAGGED = {
    "retired_pages.pending": "bad memory pages wait for a reset",
    "remapped_rows.pending": "bad memory rows wait for a reset",
    "remapped_rows.failure": "bad memory rows could not be remapped",
}
"""Fields that have to be `No` or 0, with the text for the report."""
MAX_CELSIUS = 90


@dataclass(frozen=True, slots=True)
class GpuCheck:
    """Passes if there are `count` GPUs (0: any number, also none) and all of them are healthy."""

    count: int = 0
    timeout_s: float = DEFAULT_TIMEOUT_S
    max_celsius: int = MAX_CELSIUS
    command: Sequence[str] = ("nvidia-smi",)

    @property
    def name(self) -> str:
        return f"gpu:{self.count}" if self.count else "gpu"

    def run(self) -> CheckResult:
        """Runs nvidia-smi."""
        for fields in QUERIES:
            found = self._query("gpu", fields)
            if not _is_too_old(found):
                break
        if isinstance(found, list) and found and "uuid" in fields:
            found = self._with_remapped_rows(found)
        return found if isinstance(found, CheckResult) else self._check_rows(found, "no GPU")

    def _with_remapped_rows(self, gpus: list[dict[str, str]]) -> list[dict[str, str]] | CheckResult:
        found = self._query("remapped-rows", ("gpu_uuid", *REMAPPED))
        if isinstance(found, CheckResult):
            return gpus if _is_too_old(found) else found
        by_uuid = {row.pop("gpu_uuid"): row for row in found}
        return [gpu | by_uuid.get(gpu["uuid"], {}) for gpu in gpus]

    def _query(self, subject: str, fields: Sequence[str]) -> list[dict[str, str]] | CheckResult:
        """Returns one row for each GPU, or the failure."""
        command_line = [*self.command, f"--query-{subject}={','.join(fields)}", "--format=csv,noheader,nounits"]
        try:
            done = subprocess.run(command_line, capture_output=True, text=True, timeout=self.timeout_s, check=False)  # noqa: S603 (fixed arguments)
        except FileNotFoundError:
            return self._check_rows([], "nvidia-smi is not installed")
        except subprocess.TimeoutExpired:
            return self._failed(f"nvidia-smi took longer than {self.timeout_s:g} s")
        except OSError as error:
            return self._failed(f"nvidia-smi cannot be run: {error.strerror}")
        if done.returncode:
            has_no_rows = subject == "remapped-rows" and done.returncode == NOT_AVAILABLE
            return [] if has_no_rows else self._failed(f"nvidia-smi: {(done.stdout + done.stderr).strip()[:500]}")
        rows = [row for row in csv.reader(done.stdout.splitlines(), skipinitialspace=True) if row]
        if any(len(row) != len(fields) for row in rows):
            return self._failed(f"unexpected output of nvidia-smi: {done.stdout[:200]!r}")
        return [dict(zip(fields, row, strict=True)) for row in rows]

    def _check_rows(self, gpus: list[dict[str, str]], nothing: str) -> CheckResult:
        if len(gpus) < self.count:
            return self._failed(f"{len(gpus)} of {self.count} GPUs" + (f": {nothing}" if not gpus else ""))
        problems = [f"GPU {gpu['index']}: {problem}" for gpu in gpus for problem in self._problems(gpu)]
        if problems:
            return self._failed("; ".join(problems))
        return CheckResult(self.name, passed=True, text=f"{len(gpus)} GPUs ({gpus[0]['name']})" if gpus else nothing)

    def _problems(self, gpu: dict[str, str]) -> Iterator[str]:
        """Yields the problems of one GPU. Ignores `[N/A]`, which cards without ECC report."""
        if unreadable := [field for field, value in gpu.items() if _is_error(field, value)]:
            yield f"nvidia-smi prints {gpu[unreadable[0]]} for {unreadable[0]}"
        action = gpu.get(RECOVERY, "None")
        if action != "None" and RECOVERY not in unreadable and not _is_not_reported(action):
            yield f"the driver asks for the recovery action {action}"
        if gpu[ERRORS].isdecimal() and int(gpu[ERRORS]):
            yield f"{gpu[ERRORS]} uncorrected memory errors"
        for field, words in FLAGGED.items():
            value = gpu.get(field, "")
            if value == "Yes" or (value.isdecimal() and int(value)):
                yield words
        if gpu["temperature.gpu"].isdecimal() and int(gpu["temperature.gpu"]) > self.max_celsius:
            yield f"{gpu['temperature.gpu']} °C"

    def _failed(self, text: str) -> CheckResult:
        return CheckResult(self.name, passed=False, text=text)


def _is_too_old(found: object) -> bool:
    return isinstance(found, CheckResult) and UNKNOWN_FIELD.search(found.text) is not None


def _is_not_reported(value: str) -> bool:
    return value.strip("[] ").lower() in NOT_REPORTED


def _is_error(field: str, value: str) -> bool:
    """Whether the driver has answered with an error in place of a value: `[GPU requires reset]`, `[Unknown Error]`, `ERR!`."""
    if _is_not_reported(value):
        return False
    if field in {"name", "uuid", RECOVERY}:
        return value.startswith("[") or value == "ERR!"
    return not value.isdecimal() and value not in {"Yes", "No"}
