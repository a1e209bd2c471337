"""Embedded members are closed by default, with a secret from a file of the user."""

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.client.environment import secret_files
from raftkv.embed import Member
from raftkv.embed.user_secret import user_secret
from raftkv.errors import ConfigError, RaftKVError
from raftkv.testing import Cluster
from tests.embed.jobs import job, send  # noqa: F401
from tests.embed.leftovers import processes_with, until
from tests.harness.preloaded import run_raftkv
from tests.surface.conftest import last_release  # noqa: F401

pytestmark = pytest.mark.timeout(120)


def shows_job(endpoints, **variables):
    return run_raftkv("--endpoints", endpoints, "job", "show", "job", env=os.environ | variables).returncode == 0


def test_nodes_that_share_a_home_create_one_private_secret(tmp_path):
    with ThreadPoolExecutor(16) as threads:
        (secret,) = set(threads.map(user_secret, [tmp_path] * 16))
    (file,) = Path(secret_files()[0]).parent.iterdir()
    assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{secret}\n", 0o600)
    file.write_text(f"\ufeff{secret}\r\n")
    assert user_secret(tmp_path) == secret
    file.write_text("")
    with pytest.raises(ConfigError, match=f"{file} needs at least 16"):
        user_secret(tmp_path)


@pytest.mark.slow
def test_only_the_user_reaches_the_job_unless_the_ports_are_opened(job, monkeypatch):  # noqa: F811
    assert send("join", job.start()) == ["[]"]
    assert shows_job(job.endpoints)
    assert run_raftkv("--endpoints", job.endpoints.replace("127.0.0.1", "localhost"), "endpoint", "health").returncode == 0
    assert b"/metrics" not in run_raftkv("--endpoints", job.endpoints, "doctor").stdout
    with BlockingClient(job.endpoints, wait_for_ready=False) as client, pytest.raises(RaftKVError, match="TLS"):
        client.get("key")
    with Cluster() as plain:
        assert run_raftkv("--endpoints", plain.endpoints[0], "put", "key", "value").returncode == 0

    monkeypatch.setenv("XDG_CONFIG_HOME", str(job.folder / "stranger"))
    user_secret(job.folder)
    assert not shows_job(job.endpoints)
    job.move(1)
    assert send("join", job.start(embed_secret="none")) == ["[]"]
    with BlockingClient(job.endpoints) as client:
        assert client.rendezvous("job").status().world_size == 1


@pytest.mark.slow
def test_job_on_one_host_needs_no_writable_home(job, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_CONFIG_HOME", "/dev/null/home")
    monkeypatch.setenv("TMPDIR", str(job.folder))
    assert send("join", *(job.start(name, 2, embed_dir="") for name in "ab")) == ["[]", "[]"]
    assert shows_job(job.endpoints)


@pytest.mark.slow
def test_host_with_another_secret_prints_the_command_that_fixes_it(job, monkeypatch):  # noqa: F811
    first = job.start("a", 2)
    until(lambda: processes_with(job.members))
    source = secret_files()[0]
    monkeypatch.setenv("XDG_CONFIG_HOME", str(job.folder / "other host"))
    refused = job.start("b", 2)
    while not (found := re.search(r"another secret.* `scp -p 127.0.0.1:(.*) ('.*')`", line := refused.stderr.readline())):
        assert line
    refused.kill()
    subprocess.run(f"{shutil.which('cp')} -p {source} {found[2]}", shell=True, check=True)
    assert send("join", first, job.start("b", 2)) == ["[]", "[]"]


@pytest.mark.slow
def test_data_of_an_unfinished_job_of_the_last_release_opens_with_and_without_the_secret(job, last_release, monkeypatch):  # noqa: F811
    job.move(3)
    with monkeypatch.context() as earlier:
        earlier.setenv("PYTHONPATH", f"{last_release}:{last_release}/cli")
        job.run("join", "announce 10")
    assert not Path(secret_files()[0]).exists(), "it has run this version"
    assert job.run("join", "announce 20")[0] == "[(10, '/10')]"
    shutil.rmtree(next(job.members.iterdir()))
    assert job.run("join", embed_secret="none")[0] == "[(20, '/20'), (10, '/10')]"


def test_member_is_open_beyond_loopback_only_on_request(tmp_path):
    with pytest.raises(ConfigError, match='secret="none"'):
        Member("h1:4001", data_dir=tmp_path)
    assert Member("h1:4001", data_dir=tmp_path, secret="none").tls is None
