"""Preflight checks: what passes, what fails, and with which reason."""

import os
import select
import socket
import stat
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.errors import ConfigError
from raftkv.preflight import (
    Check,
    CheckResult,
    CommandCheck,
    DiskCheck,
    GpuCheck,
    NetworkCheck,
    failures,
    parse_checks,
    run_checks,
)

GOOD = "0, NVIDIA H100 80GB HBM3, 41, 0, [N/A], No, 0, None\n"


def nvidia_smi(folder: Path, output: str, status: int = 0) -> GpuCheck:
    """A GPU check whose nvidia-smi prints this text."""
    (folder / "answer").write_text(output)
    program = folder / "nvidia-smi"
    program.write_text(f"#!/bin/sh\ncat {folder}/answer\nexit {status}\n")
    program.chmod(program.stat().st_mode | stat.S_IXUSR)
    return GpuCheck(command=[str(program)])


def test_healthy_gpus_pass(tmp_path: Path) -> None:
    found = nvidia_smi(tmp_path, GOOD + GOOD.replace("0,", "1,", 1)).run()
    assert (found.passed, found.text) == (True, "2 GPUs (NVIDIA H100 80GB HBM3)")


@pytest.mark.parametrize(
    ("output", "status", "text"),
    [
        (GOOD.replace("41, 0,", "41, 3,"), 0, "GPU 0: 3 uncorrected memory errors"),
        (
            GOOD.replace("No, 0", "Yes, 1"),
            0,
            "GPU 0: bad memory rows wait for a reset; GPU 0: bad memory rows could not be remapped",
        ),
        (GOOD.replace("41", "97"), 0, "GPU 0: 97 °C"),
        (GOOD.replace("41", "[GPU requires reset]"), 0, "GPU 0: nvidia-smi prints [GPU requires reset] for temperature.gpu"),
        (GOOD.replace("No,", "ERR!,"), 0, "GPU 0: nvidia-smi prints ERR! for remapped_rows.pending"),
        (GOOD.replace("NVIDIA H100 80GB HBM3", "[Unknown Error]"), 0, "GPU 0: nvidia-smi prints [Unknown Error] for name"),
        (GOOD.replace("None", "[GPU is lost]"), 0, "GPU 0: nvidia-smi prints [GPU is lost] for gpu_recovery_action"),
        (GOOD.replace("None", "Drain and Reset"), 0, "GPU 0: the driver asks for the recovery action Drain and Reset"),
        (
            "Unable to determine the device handle: GPU is lost\n",
            15,
            "nvidia-smi: Unable to determine the device handle: GPU is lost",
        ),
        ("a, b\n", 0, "unexpected output of nvidia-smi: 'a, b\\n'"),
    ],
)
def test_gpus_with_errors_fail_with_the_reason(tmp_path: Path, output: str, status: int, text: str) -> None:
    found = nvidia_smi(tmp_path, output, status).run()
    assert (found.passed, found.text) == (False, text)


@pytest.mark.parametrize(
    "absent", ["[N/A]", "N/A", "[Not Supported]", "[Insufficient Permissions]", "[Requested functionality has been deprecated]"]
)
def test_values_that_a_healthy_gpu_lacks_pass(tmp_path: Path, absent: str) -> None:
    assert nvidia_smi(tmp_path, "0, NVIDIA GeForce RTX 4090" + f", {absent}" * 6 + "\n").run().passed


def test_driver_without_a_recovery_action_is_still_asked_for_remapped_rows(tmp_path: Path) -> None:
    check = nvidia_smi(tmp_path, "")
    (tmp_path / "nvidia-smi").write_text(
        """#!/bin/sh
        case "$1" in *recovery*) echo 'Field "gpu_recovery_action" is not a valid field to query.'; exit 2;; esac
        echo '0, NVIDIA A100, 41, 0, [N/A], Yes, 0'
        """
    )
    assert check.run().text == "GPU 0: bad memory rows wait for a reset"


@pytest.mark.parametrize(
    ("retired", "rows", "text"),
    [
        ("[N/A]", "echo GPU-b, 0, 0; echo GPU-a, 0, 0", "2 GPUs (A100)"),
        ("[N/A]", "echo GPU-b, 0, 1; echo GPU-a, 0, 0", "GPU 1: bad memory rows could not be remapped"),
        ("Yes", "echo 'GPU-a, [N/A], [N/A]'", "GPU 0: bad memory pages wait for a reset"),
        ("No", "echo 'ERROR: Option --query-remapped-rows is not recognized.'; exit 2", "2 GPUs (A100)"),
        ("No", "exit 3", "2 GPUs (A100)"),
        ("No", "echo GPU is lost; exit 15", "nvidia-smi: GPU is lost"),
    ],
)
def test_driver_535_has_a_query_of_its_own_for_remapped_rows(tmp_path, retired, rows, text):
    check = nvidia_smi(tmp_path, "")
    (tmp_path / "nvidia-smi").write_text(
        f"""#!/bin/sh
        case "$1" in
            --query-remapped-rows=gpu_uuid,remapped_rows.pending,remapped_rows.failure) {rows};;
            *remapped*) echo 'Field "remapped_rows.pending" is not a valid field to query.'; exit 2;;
            *retired_pages.pending,uuid) echo '0, A100, 41, 0, {retired}, GPU-a'; echo '1, A100, 41, 0, No, GPU-b';;
            *) echo '0, A100, 41, 0'; echo '1, A100, 41, 0';;
        esac
        """
    )
    assert check.run().text == text


def test_older_drivers_are_queried_for_fewer_fields(tmp_path: Path) -> None:
    program = tmp_path / "nvidia-smi"
    program.write_text(
        """#!/bin/sh
        case "$1" in *retired*) echo 'Field "retired_pages.pending" is not a valid field to query.'; exit 2;; esac
        echo '0, Tesla K80, 41, 7'
        """
    )
    program.chmod(program.stat().st_mode | stat.S_IXUSR)
    found = GpuCheck(1, command=[str(program)]).run()
    assert (found.passed, found.text) == (False, "GPU 0: 7 uncorrected memory errors")


def test_too_few_gpus_fail(tmp_path: Path) -> None:
    one_gpu = nvidia_smi(tmp_path, GOOD).command
    assert GpuCheck(2, command=one_gpu).run() == CheckResult("gpu:2", passed=False, text="1 of 2 GPUs")
    assert GpuCheck(1, command=one_gpu).run().passed


def test_a_machine_without_nvidia_smi_fails_only_if_it_needs_gpus() -> None:
    nobody = GpuCheck(8, command=["no-such-program"])
    assert nobody.run() == CheckResult("gpu:8", passed=False, text="0 of 8 GPUs: nvidia-smi is not installed")
    assert GpuCheck(command=["no-such-program"]).run().passed


def test_a_working_disk_passes_and_no_file_remains(tmp_path: Path) -> None:
    found = DiskCheck(tmp_path, free_gib=0.001, size_mib=2).run()
    assert found.passed, found.text
    assert "MiB/s written" in found.text
    assert list(tmp_path.iterdir()) == []


def test_a_full_slow_or_missing_disk_fails(tmp_path: Path) -> None:
    full = DiskCheck(tmp_path, free_gib=1e9).run()
    assert (full.passed, full.text.endswith("GiB free, 1e+09 needed")) == (False, True)
    ticks = iter(range(100))
    slow = DiskCheck(tmp_path, free_gib=0.001, size_mib=1, write_mib_s=10, now=lambda: float(next(ticks))).run()
    assert (slow.passed, "0 MiB/s written" in slow.text or "1 MiB/s written" in slow.text) == (False, True)
    gone = DiskCheck(tmp_path / "gone").run()
    assert gone == CheckResult(f"disk:{tmp_path}/gone", passed=False, text="No such file or directory")


def test_a_disk_that_takes_too_long_fails(tmp_path: Path) -> None:
    ticks = iter(range(0, 10_000, 100))
    found = DiskCheck(tmp_path, free_gib=0.001, size_mib=3, timeout_s=50, now=lambda: float(next(ticks))).run()
    assert (found.passed, found.text) == (False, "writing took longer than 50 s")


@pytest.fixture
def listening() -> Iterator[tuple[str, int]]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()


@pytest.fixture
def refusing() -> Iterator[tuple[str, int]]:
    with socket.socket() as held:  # bound without listening, so that no other process listens there
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()


def test_the_network_check_needs_a_majority_of_the_endpoints(listening: tuple[str, int], refusing: tuple[str, int]) -> None:
    assert NetworkCheck([listening, listening, refusing]).run().passed
    found = NetworkCheck([listening, refusing, refusing]).run()
    assert (found.passed, found.text.startswith("1 of 3 reached: 127.0.0.1:")) == (False, True)
    assert not NetworkCheck([listening, refusing]).run().passed


def test_the_network_check_needs_half_of_the_nodes_and_a_refusal_counts_as_reached(refusing: tuple[str, int]) -> None:
    nowhere = ("no-such-host.invalid", 1)
    assert NetworkCheck(peers=[refusing, nowhere]).run().passed
    assert not NetworkCheck(peers=[refusing, nowhere, nowhere]).run().passed
    assert NetworkCheck().run() == CheckResult("network", passed=True, text="0 of 0 reached")


def test_a_command_passes_with_exit_status_0_and_its_output_is_kept() -> None:
    good = CommandCheck(["sh", "-c", "echo fine"]).run()
    assert (good.passed, good.text, good.output) == (True, "exit status 0", "fine")
    bad = CommandCheck(["sh", "-c", "seq 10000; echo broken >&2; exit 3"]).run()
    assert (bad.passed, bad.text, bad.output.endswith("10000\nbroken"), len(bad.output) <= 4096) == (
        False,
        "exit status 3",
        True,
        True,
    )
    killed = CommandCheck(["sh", "-c", "kill -9 $$"]).run()
    assert (killed.passed, killed.text) == (False, "killed by signal 9")
    missing = CommandCheck(["no-such-program"]).run()
    assert (missing.passed, missing.text) == (False, "cannot be run: No such file or directory")


@pytest.mark.slow
def test_a_command_that_takes_too_long_is_killed_with_its_children(tmp_path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        found = CommandCheck(["sh", "-c", f"exec 3>'{pipe}'; sleep 60 & echo begun; wait"], timeout_s=2.0).run()
        assert (found.passed, found.text, found.output) == (False, "took longer than 2 s", "begun")
        assert select.select([reader], [], [], 20)[0], "the child still has the pipe open"


@dataclass(frozen=True)
class Stuck:
    """A check that blocks until the test releases it."""

    go: threading.Event
    name: str = "stuck"
    timeout_s: float = 0.01

    def run(self) -> CheckResult:
        self.go.wait()
        return CheckResult(self.name, passed=True, text="late")


async def test_a_stuck_check_does_not_delay_the_others() -> None:
    go = threading.Event()
    releasing = SimpleNamespace(
        name="releasing", timeout_s=30.0, run=lambda: go.set() or CheckResult("releasing", passed=True, text="")
    )
    assert failures(await run_checks([Stuck(go, timeout_s=30.0), releasing])) == []


async def test_a_stuck_check_fails_after_its_timeout() -> None:
    go = threading.Event()
    checks: list[Check] = [Stuck(go), CommandCheck(["true"])]
    findings = await run_checks(checks, grace_s=0.01)
    go.set()
    assert [finding.passed for finding in findings] == [False, True]
    assert failures(findings) == ["stuck: took longer than 0.01 s"]


def test_specifications_are_parsed() -> None:
    gpu, disk, network, command = parse_checks(
        "gpu:8; disk:/ckpt?free_gib=500&write_mib_s=200&timeout=30; network ;command:/opt/check.sh --why 'all is ? well'",
        endpoints=["h1:2379", "[::1]:2379"],
        peers=["h2:29500", "h3"],
    )
    assert gpu == GpuCheck(8)
    assert isinstance(disk, DiskCheck)
    assert (disk.folder, disk.free_gib, disk.write_mib_s, disk.timeout_s) == (Path("/ckpt"), 500, 200, 30)
    assert network == NetworkCheck([("h1", 2379), ("::1", 2379)], [("h2", 29500)])
    assert command == CommandCheck(["/opt/check.sh", "--why", "all is ? well"])
    assert parse_checks("network:h5:1+h6:2") == [NetworkCheck([], [("h5", 1), ("h6", 2)])]
    assert parse_checks("command:true?timeout=5") == [CommandCheck(["true"], timeout_s=5.0)]
    assert parse_checks("command:sh -c 'true; true';gpu") == [CommandCheck(["sh", "-c", "true; true"]), GpuCheck()]
    assert parse_checks("") == []


@pytest.mark.parametrize(
    "spec",
    [
        "cpu",
        "gpu:many",
        "disk",
        "disk:/x?speed=1",
        "disk:/x?free_gib=much",
        "network:h1",
        "command:",
        "command:'",
        "gpu?free_gib=1",
    ],
)
def test_invalid_specifications_are_rejected(spec: str) -> None:
    with pytest.raises(ConfigError):
        parse_checks(spec)
