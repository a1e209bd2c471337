"""Data is closed to other users, also on a volume that the node may write only through its group."""

import os
import subprocess

import pytest

from raftkv.server.storage.data_dir import create_data_dir
from raftkv_chaos.rigs.raftkv import RaftkvCluster


class UnprivilegedCluster(RaftkvCluster):
    program = ("setpriv", "--bounding-set=-all", "--inh-caps=-all", *RaftkvCluster.program)


@pytest.mark.skipif(os.geteuid() != 0, reason="this machine lacks root's right to create a directory of another user")
def test_node_backup_and_restore_work_on_volumes_of_another_owner(tmp_path):
    cluster = UnprivilegedCluster(tmp_path)
    (node,) = cluster.nodes
    backups, restored = tmp_path / "backups", tmp_path / "restored"
    for volume in (node.data, backups, restored):
        volume.mkdir()
        os.chown(volume, 4242, os.getegid())
        volume.chmod(0o2775)
    with cluster:
        command = [*cluster.program[:-1], "snapshot", "backup", backups, "--endpoints", node.endpoint]
        assert subprocess.run(command, capture_output=True, check=True).stderr == b""
        assert "cannot change the mode" in node.log.read_text()
        (snapshot,) = backups.iterdir()
        assert {file.stat().st_mode & 0o007 for file in (snapshot, *node.data.iterdir())} == {0}
    command = [*cluster.program[:-1], "snapshot", "restore", snapshot, "--data-dir", restored]
    assert b"cannot change the owner" in subprocess.run(command, capture_output=True, check=True).stderr
    assert (restored / "CURRENT").exists()


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o700), (0o775, 0o770)])
def test_data_of_earlier_versions_is_closed(tmp_path, before, after):
    file = tmp_path / "000004.sst"
    file.touch()
    file.chmod(0o644)
    tmp_path.chmod(before)
    create_data_dir(tmp_path)
    assert (tmp_path.stat().st_mode & 0o777, file.stat().st_mode & 0o777) == (after, 0o640)
