"""deploy/backup/raftkv-backup with a real node."""

import os
import subprocess
from pathlib import Path

from raftkv.pb import rpc
from raftkv_cli.root import invoke
from tests.conftest import StartCluster
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

JOB = Path(__file__).parents[3] / "deploy" / "backup" / "raftkv-backup"


def run(directory: Path, endpoint: str, *arguments: str, path: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PATH": path, "RAFTKV_ENDPOINTS": endpoint}
    return subprocess.run([str(JOB), str(directory), *arguments], env=environment, capture_output=True, text=True, check=False)


def test_a_snapshot_is_saved_and_verified_and_old_ones_are_deleted(
    start_cluster: StartCluster, shell_path: str, tmp_path: Path
) -> None:
    (node,) = start_cluster(RaftkvCluster).nodes
    node.caller.ask(rpc.PutRequest(key=b"k", value=b"v"))
    backups = tmp_path / "backups"
    backups.mkdir()
    old = [backups / f"raftkv-2020010{day}T000000Z.snapshot" for day in range(1, 5)]
    for file in (*old, backups / "notes.txt"):
        file.touch()
    done = run(backups, node.endpoint, "3", path=shell_path)
    assert done.returncode == 0, done.stderr
    kept = sorted(file.name for file in backups.iterdir())
    newest = kept[-1]
    assert kept == ["notes.txt", old[2].name, old[3].name, newest]
    assert f"{newest}: " in done.stdout
    assert backups.stat().st_mode & 0o077 == 0
    restored = run_raftkv("snapshot", "restore", str(backups / newest), "--data-dir", str(tmp_path / "new"))
    assert restored.returncode == 0, restored.stderr


def test_a_backup_that_fails_verification_is_deleted(raftkv_node, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("raftkv_cli.commands.snapshot.write_all", lambda file, data: file.write(data[:-1]))
    assert invoke(["snapshot", "backup", str(tmp_path / "backups"), "--endpoints", raftkv_node.endpoints[0]]) == 1
    assert list((tmp_path / "backups").iterdir()) == []


def test_old_backups_are_kept_if_the_cluster_is_unreachable(shell_path: str, tmp_path: Path) -> None:
    old = tmp_path / "raftkv-20200101T000000Z.snapshot"
    old.touch()
    done = run(tmp_path, "127.0.0.1:1", "1", path=shell_path)
    assert done.returncode != 0
    assert old.exists()
