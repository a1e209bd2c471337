"""Embedded members whose files are deleted or rolled back."""

import os
import shutil
import signal
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.embed import Member
from raftkv.preloaded.server import PreloadedServer
from tests.embed.jobs import job, send  # noqa: F401
from tests.embed.leftovers import processes_with, until
from tests.embed.user_tls import user_tls

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def test_a_member_whose_folder_is_deleted_reports_that(job):  # noqa: F811
    with Member(job.endpoints, data_dir=job.members) as member:
        shutil.rmtree(job.members.rename(job.folder / "trash"))
        until(lambda: member.failure)
        assert "was deleted" in str(member.failure)


def test_a_member_of_a_job_returns_after_a_rollback(job):  # noqa: F811
    job.move(3)
    assert send("join", job.start()) == ["[]"]
    with BlockingClient(job.endpoints, tls=user_tls(job.folder / "tls"), timeout=120) as client:
        statuses = {each: client.status(each) for each in job.endpoints.split(",")}
    endpoint = next(each for each, status in statuses.items() if status.leader != status.header.member_id)
    commands = {pid: Path(f"/proc/{pid}/cmdline").read_text() for pid in processes_with(job.members)}
    ((pid, command),) = [each for each in commands.items() if f"--name={endpoint}@" in each[1]]
    (data,) = [each for each in job.members.glob("*/data") if str(each) in command]
    with BlockingClient(endpoint, tls=user_tls(job.folder / "tls"), timeout=300) as client:
        client.put("key", "old")
        os.kill(pid, signal.SIGSTOP)
        shutil.copytree(data, job.folder / "copy", ignore=shutil.ignore_patterns("SYNCED*"))
        os.kill(pid, signal.SIGCONT)
        for _ in range(10):
            client.put("key", "new")
        os.kill(pid, signal.SIGKILL)
        data.rename(job.folder / "newer")
        (job.folder / "copy").rename(data)
        assert client.get("key").value == b"new"


def test_a_running_job_refreshes_the_times_of_its_own_files_only(job):  # noqa: F811
    assert send("join", job.start(embed_secret="sixteen letters!")) == ["[]"]
    with closing(PreloadedServer([])) as server:
        own = [*job.members.rglob("*"), server.folder, server.folder / "socket"]
        foreign = job.members / "user" / "notes"
        foreign.parent.mkdir()
        foreign.touch()
        (server.folder / "link").symlink_to(foreign.parent)
        others = [job.members, foreign.parent, foreign]
        for each in filter(Path.exists, own + others):
            os.utime(each, (0, 0))

        def old():
            return [each for each in own if each.exists() and not (each.stat().st_mtime and each.stat().st_atime)]

        until(lambda: not old(), old, timeout_s=60)
    assert [each.stat().st_mtime for each in others] == [0, 0, 0]
    assert send("join", job.start(embed_secret="sixteen letters!")) == ["[]"]
