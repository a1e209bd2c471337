"""Members inside a job, with real keepers and members. tests/torch/test_embedded_hosts.py has torchrun on several hosts."""

import asyncio
import os
import shutil
import signal
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from raftkv._cluster.membership import SILENT_S
from raftkv.client import BlockingClient, TLSConfig
from raftkv.client.environment import Access
from raftkv.embed import Member, checkpoint_list
from raftkv.embed.job import is_this_host
from raftkv.embed.keeper import Folder, Keeper, lock
from raftkv.embed.key_folder import key_folder
from raftkv.embed.process import RAFTKV
from raftkv.embed.secret import SECRET
from raftkv.embed.settings import embed_settings
from raftkv.errors import ConfigError
from raftkv.pb.rendezvous import JobSettings
from raftkv.testing import Cluster
from raftkv.testing.ports import Ports
from tests.embed.jobs import job, send  # noqa: F401 (fixtures)
from tests.embed.leftovers import kill_all, processes_with, until
from tests.embed.user_tls import user_tls
from tests.harness.preloaded import run_raftkv

# ruff: noqa: F811 (fixtures)

pytestmark = pytest.mark.timeout(600)


@pytest.mark.exhaustive
@pytest.mark.slow
def test_list_of_checkpoints_reaches_other_members_behind_a_secret(job):
    options = {"embed_checkpoint_list": job.folder / "list.json", "embed_secret": "sixteen letters!"}
    assert job.run("join", "announce 10", "announce 20", **options)[0] == "[]"
    job.move(1)
    assert job.run("join", "announce 30", **options)[0] == "[(20, '/20'), (10, '/10')]"
    assert [each.step for each in checkpoint_list.read(job.folder / "list.json", "job").checkpoints] == [30, 20, 10]
    assert not list(job.members.iterdir())


@pytest.mark.slow
def test_only_record_of_an_unfinished_job_is_kept_with_a_warning_until_it_succeeds(job):
    assert "name a shared file with RAFTKV_EMBED_CHECKPOINT_LIST" in job.run("join", "announce 10")[1]
    assert job.run("join", "succeed")[0] == "[(10, '/10')]"
    assert not list(job.members.iterdir())
    checkpoints, messages = job.run("join")
    assert checkpoints == "[]"
    assert "new members" in messages


@pytest.mark.exhaustive
@pytest.mark.slow
def test_node_that_was_excluded_takes_part_in_the_next_run_on_kept_data(job):
    node = job.start("a", 1)
    send("join", node)
    send("announce 10", node)
    with BlockingClient(job.endpoints, tls=user_tls(job.folder / "tls")) as client:
        client.rendezvous("job").exclude("a")
    node.kill()
    until(lambda: not processes_with(job.members))
    assert send("join", job.start("a", 1)) == ["[(10, '/10')]"]


@pytest.mark.slow
def test_members_outlive_the_node_that_started_them_and_end_after_the_last_is_killed(job):
    job.move(3)
    first = job.start("a", 2)
    until(lambda: len(processes_with(job.members)) == 6)
    second = job.start("b", 2)
    assert send("join", first, second) == ["[]", "[]"]
    first.kill()
    third = job.start("c", 2)
    assert send("join", second, third) == ["[]", "[]"]
    second.kill()
    third.kill()
    until(lambda: not processes_with(job.members))
    assert not list(job.members.iterdir())


@pytest.mark.slow
def test_node_starts_no_workers_after_the_members_have_lost_its_run(job):
    old = job.start("old")
    assert send("join", old) + send("announce 10", old) == ["[]", "[(10, '/10')]"]
    old.send_signal(signal.SIGSTOP)
    kill_all(job.members)
    until(lambda: not processes_with(job.members))
    shutil.rmtree(next(job.members.iterdir()) / "data")
    old.send_signal(signal.SIGCONT)
    assert "no longer know this node's run" in send("join", old)[0]


@pytest.mark.exhaustive
@pytest.mark.slow
def test_members_use_the_files_of_raftkv_cert(job, monkeypatch):
    monkeypatch.chdir(job.folder)
    for words in (["ca"], ["member", "job7", "--host", "127.0.0.1"]):
        subprocess.run([*RAFTKV, "cert", *words], check=True)
    job.move(3)
    assert job.run("join", cacert="pki/ca.pem", cert="pki/job7.pem", key="pki/job7.key.pem")[0] == "[]"


@pytest.mark.slow
def test_majority_without_data_forms_no_cluster_beside_a_member_with_data(job):
    job.move(3)
    job.run("join", "announce 10")
    *lost, survivor = sorted(job.members.iterdir())
    for each in lost:
        shutil.rmtree(each)
    output, errors = job.start(embed_start_timeout=25).communicate("join\n")
    assert (output, "If most of them have lost their data, delete" in errors) == ("", True), errors
    assert (survivor / "data").exists()


@pytest.mark.exhaustive
@pytest.mark.slow
def test_member_with_the_data_of_an_earlier_run_starts_anew(job):
    job.move(3)
    job.run("join", *(f"announce {step}" for step in range(1, 4)))
    *others, stale = sorted(job.members.iterdir())
    (stale / "data").rename(job.folder / "stale")
    for each in others:
        shutil.rmtree(each)
    job.run("join", *(f"announce {step}" for step in range(11, 14)))
    shutil.rmtree(stale / "data")
    (job.folder / "stale").rename(stale / "data")
    assert send("join", job.start()) == ["[(13, '/13'), (12, '/12'), (11, '/11')]"]
    for endpoint in job.endpoints.split(","):
        with BlockingClient(endpoint, tls=user_tls(job.folder / "tls"), timeout=60) as client:
            assert client.rendezvous("job").latest().step == 13


@pytest.mark.exhaustive
@pytest.mark.slow
def test_start_that_was_given_up_frees_its_ports(job):
    job.move(3)
    first, *others = job.endpoints.split(",")
    for each in others:  # their keepers seem to run, so they stay away
        settings = embed_settings("job", Access(job.endpoints), {"embed": "1", "embed_dir": job.members}, str)
        settings.folder(each).mkdir(parents=True)
        job.stack.callback(os.close, lock(Folder(settings.folder(each)).keeper))
    assert "No majority" in job.start(embed_start_timeout=1).communicate("join\n")[1]
    job.endpoints = first
    assert job.run("join")[0] == "[]"


@pytest.mark.slow
def test_run_that_takes_the_list_over_fails_the_earlier_one(job):
    options = {"embed_checkpoint_list": job.folder / "list.json"}
    old, endpoints = job.start(**options), job.endpoints
    assert send("join", old) + send("announce 10", old) == ["[]", "[(10, '/10')]"]
    until(lambda: checkpoint_list.read(job.folder / "list.json", "job").checkpoints)
    job.move(1)
    assert send("join", job.start(**options)) == ["[(10, '/10')]"]
    with BlockingClient(endpoints, tls=user_tls(job.folder / "tls"), timeout=60) as client:
        until(lambda: "another run has taken over" in client.rendezvous("job").status().reason)


@pytest.mark.slow
def test_node_does_not_join_another_cluster_at_its_endpoint(job):
    with Cluster() as cluster:
        job.endpoints = cluster.endpoints[0]
        assert "another cluster runs at" in job.start(embed_peer_port=job.ports.take()).communicate("join\n")[1]
        assert cluster.client().range("", prefix=True).count == 0


@pytest.mark.slow
def test_snapshot_of_the_earlier_slurm_script_becomes_a_list(job):
    file = job.folder / "raftkv-job.snapshot"
    with Cluster() as cluster:
        with cluster.client().rendezvous("job").participant("a", JobSettings(min_nodes=1, max_nodes=1)) as node:
            node.next_round()
            node.announce(7, "/7")
        assert run_raftkv("--endpoints", cluster.endpoints[0], "snapshot", "save", str(file)).returncode == 0
    assert job.run("join", embed_checkpoint_list=file)[0] == "[(7, '/7')]"


@pytest.mark.parametrize("content", ["", "damaged", "[]", '{"format": 1}', '{"format": 1, "checkpoints": [{"step": "x"}]}'])
def test_damaged_list_is_an_error_and_not_an_empty_list(tmp_path, content):
    (tmp_path / "list").write_text(content)
    with pytest.raises(ConfigError, match="is not a list of checkpoints"):
        checkpoint_list.read(tmp_path / "list", "job")


def test_list_of_another_job_is_rejected(tmp_path):
    checkpoint_list.write(tmp_path / "list", checkpoint_list.CheckpointList("other"))
    with pytest.raises(ConfigError, match="of job other, not of job"):
        checkpoint_list.read(tmp_path / "list", "job")


def test_settings_have_the_certificate_of_the_agent():
    tls = TLSConfig(ca_file="/ca.pem", cert_file="/job.pem", key_file="/job.key.pem")
    assert embed_settings("job", Access(tls=tls), {"embed": "true"}, str).tls == tls


def test_members_are_never_on_by_default():
    assert embed_settings("job", Access(), {}, str) is None
    assert embed_settings("job", Access(), {"embed": "False", "embed_dir": "x"}, str) is None


def test_cluster_depends_on_job_and_endpoints_but_not_on_their_order():
    def cluster(job, endpoints):
        return embed_settings(job, Access(endpoints), {"embed": "1"}, str).cluster

    assert cluster("j", "a:1,b:1,c:1") == cluster("j", "c:1, a:1, b:1")
    assert len({cluster("j", "a:1,b:1,c:1"), cluster("j", "a:1,b:1,d:1"), cluster("k", "a:1,b:1,c:1")}) == 3


@pytest.mark.parametrize(
    ("access", "options", "complaint"),
    [
        (Access(), {"embed": "ture"}, "write true or false"),
        (Access(), {"embed": "", "embed_dir": "x"}, "embed_dir needs embed=true"),
        (Access("a:1,a:2"), {}, "needs port 2"),
        (Access("localhost:1,b:1,c:1"), {}, "cannot reach a loopback address"),
        (Access("0.0.0.0:1"), {}, "write the name or address"),
        (Access(",".join(f"h{n}" for n in range(8))), {}, "name three"),
        (Access(user="root"), {}, "have no users"),
        (Access(), {"embed_checkpoint_list": "s3://bucket/list"}, "a path of the file system"),
    ],
)
def test_invalid_options_name_their_cause(access, options, complaint):
    with pytest.raises(ConfigError, match=complaint):
        embed_settings("job", access, {"embed": "true", **options}, str)


def test_empty_secret_does_not_mean_open_ports(monkeypatch):
    monkeypatch.setenv(SECRET, "")
    with pytest.raises(ConfigError, match="at least 16 characters"):
        embed_settings("job", Access(), {"embed": "true"}, str)


def test_loopback_addresses_are_this_host():
    assert is_this_host("localhost")
    assert is_this_host("127.0.0.12")


def test_folder_of_a_member_that_belongs_to_another_user_is_not_used(tmp_path, monkeypatch):
    if os.getuid() == 0:
        os.chown(tmp_path, 1, 1)
    monkeypatch.setattr(os, "getuid", lambda: tmp_path.stat().st_uid + 1)
    with pytest.raises(ConfigError, match="belongs to another user"):
        Folder(tmp_path).use()


@pytest.mark.slow
def test_member_that_was_silent_for_long_keeps_its_data(tmp_path, monkeypatch):
    """The others respond again a moment before it does, as after a pause of all hosts."""
    monkeypatch.setenv(SECRET, "none")

    async def wake_up():
        keeper = Keeper(settings, settings.endpoints[0])
        await keeper._start()
        stack.callback(keeper._member.stop, 0)
        await asyncio.to_thread(keeper._member.wait_ready)
        (data / "mark").touch()
        os.kill(keeper._member.pid, signal.SIGSTOP)
        await asyncio.to_thread(others[0].wait_ready)
        paused, keeper._silent_s = keeper._member.pid, 3600
        await keeper._step()
        assert keeper._member.pid != paused

    with Ports() as ports, ExitStack() as stack:
        endpoints = ",".join(f"127.0.0.1:{ports.take_row(2)}" for _ in range(3))
        settings = embed_settings("job", Access(endpoints), {"embed": "1", "embed_dir": tmp_path}, str)
        data = settings.folder(settings.endpoints[0]) / "data"
        others = [
            Member(each, endpoints, data_dir=settings.folder(each), cluster=settings.cluster) for each in settings.endpoints[1:]
        ]
        for each in others:
            each.start()
            stack.callback(each.stop, 0)
        asyncio.run(wake_up())
        assert (data / "mark").exists()


def lines_until(node, text):
    lines = []
    while not lines or text not in lines[-1]:
        lines.append(node.stderr.readline())
        assert lines[-1], lines


def members_of(job):
    return [pid for pid in processes_with(job.members) if b"serve" in Path(f"/proc/{pid}/cmdline").read_bytes()]


@pytest.mark.exhaustive
@pytest.mark.slow
@pytest.mark.parametrize("keepers_too", [False, True])
def test_pause_of_all_members_loses_nothing(job, keepers_too):
    job.move(3)
    node = job.start()
    assert send("join", node) == ["[]"]
    with BlockingClient(job.endpoints, tls=user_tls(job.folder / "tls"), timeout=120) as client:
        client.put("key", "value")
        before = client.members().members
        paused = processes_with(job.members) if keepers_too else members_of(job)
        for pid in paused:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(SILENT_S + 2)  # the fault itself
        for pid in paused:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        for endpoint in job.endpoints.split(","):
            with BlockingClient(endpoint, tls=user_tls(job.folder / "tls"), timeout=120) as one:
                assert one.get("key").value == b"value"
        assert [each.ID for each in client.members().members] == [each.ID for each in before]


@pytest.mark.slow
def test_member_with_damaged_data_is_removed_before_its_data_is_set_aside(job):
    job.move(3)
    job.run("join", "announce 10")
    folder = min(job.members.iterdir())
    (folder / "data" / "CURRENT").write_text("damaged")
    assert send("join", job.start()) == ["[(10, '/10')]"]
    assert [each.read_text() for each in folder.glob("data.removed-*/CURRENT")] == ["damaged"]
    assert "a quorum has removed this member" in (folder / "keeper.log").read_text()


@pytest.mark.exhaustive
@pytest.mark.slow
def test_node_warns_of_a_missing_member_and_starts_it_when_its_name_leads_here(job, monkeypatch):
    job.move(2)
    job.endpoints += f",localhost:{job.ports.take_row(2)}"
    monkeypatch.setenv("LOCALHOST_IS_ELSEWHERE_UNTIL", str(job.folder / "moved"))
    node = job.start()
    assert send("join", node) == ["[]"]
    lines_until(node, "the job survives no further loss")
    (job.folder / "moved").touch()
    lines_until(node, "all members respond again")
    assert len(members_of(job)) == 3


@pytest.mark.slow
def test_killed_node_leaves_no_private_key(job):
    node = job.start(embed_secret="sixteen letters!")
    assert send("join", node) + send("announce 10", node) == ["[]", "[(10, '/10')]"]
    assert len(list(job.members.rglob("*.key.pem"))) == 2
    node.kill()
    until(lambda: not processes_with(job.members) and not list(job.members.rglob("*.key.pem")))
    assert list(job.members.glob("*/data"))


def test_key_that_a_crash_has_left_is_deleted_but_not_one_in_use(tmp_path):
    with key_folder(tmp_path) as used:
        Path(f"{used}0").mkdir()
        with key_folder(tmp_path) as own:
            assert set(tmp_path.iterdir()) == {used, own}
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_node_keeps_no_lease_of_a_lock_that_it_would_have_to_revoke_after_its_members_have_ended(job):
    assert send("join", job.start(embed_checkpoint_list=job.folder / "list.json")) == ["[]"]
    with BlockingClient(job.endpoints, tls=user_tls(job.folder / "tls")) as client:
        assert len(client.leases().leases) == 2, "one in the run, and one in the job"
