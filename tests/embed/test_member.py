"""raftkv.embed.Member, with real processes."""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

import raftkv
from raftkv.client import BlockingClient
from raftkv.embed import Member
from raftkv.embed.process import Process
from raftkv.embed.secret import certificates_from
from raftkv.errors import ConfigError, RaftKVError
from raftkv.testing.ports import Ports
from tests.embed.leftovers import kill_all, processes_with, until
from tests.project.docs.pages import ROOT, blocks

EXAMPLE = Path(__file__).parents[2] / "examples" / "no_server.py"
pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def endpoints():
    with Ports() as ports:
        yield [f"127.0.0.1:{ports.take_row(2)}" for _ in range(3)]


@pytest.mark.slow
def test_member_keeps_its_data_through_a_kill_and_admits_only_its_secret(tmp_path, endpoints):
    with Member(endpoints[0], data_dir=tmp_path / "m", secret="sixteen letters!") as member:
        with member.blocking_client(timeout=60) as client:
            client.put("key", "value")
        with pytest.raises(ConfigError, match="is in use"):
            Member(endpoints[0], data_dir=tmp_path / "twin", secret="sixteen letters!").__enter__()
        os.kill(member.pid, signal.SIGKILL)
        same = certificates_from("sixteen letters!", "raftkv", ["127.0.0.1"], tmp_path / "same")
        with BlockingClient(endpoints[0], tls=same, timeout=60) as client:
            assert client.get("key").value == b"value"
        other = certificates_from("another sixteen!", "raftkv", ["127.0.0.1"], tmp_path / "other")
        for tls in (None, replace(other, verify=False), replace(same, cert_file=None, key_file=None)):
            with BlockingClient(endpoints[0], tls=tls, wait_for_ready=False, timeout=1) as client, pytest.raises(RaftKVError):
                client.get("key")
    assert not processes_with(tmp_path)


def test_member_whose_port_is_in_use_raises(tmp_path, endpoints):
    with (
        socket.create_server(("127.0.0.1", int(endpoints[0].partition(":")[2]))),
        pytest.raises(ConfigError, match="cannot run"),
    ):
        Member(endpoints[0], data_dir=tmp_path).__enter__()


@pytest.mark.slow
def test_three_copies_of_the_example_elect_another_leader_after_a_kill(tmp_path, endpoints, monkeypatch):
    monkeypatch.chdir(tmp_path)
    variables = {"COPIES": ",".join(endpoints)}
    copies = [Process(each, [sys.executable, EXAMPLE, each], log=tmp_path / each, environment=variables) for each in endpoints]

    def leader(number):
        found = (each for each in copies if f"leader number {number}" in each.log_tail())
        return next(found, None)

    with ExitStack() as stack:
        for each in copies:
            each.start()
            stack.callback(each.end)
        until(lambda: leader(1), lambda: [each.log_tail() for each in copies]).kill()
        assert until(lambda: leader(2), lambda: [each.log_tail() for each in copies]) is not leader(1)
    until(lambda: not processes_with(tmp_path))


@pytest.mark.slow
def test_programs_of_the_guide(tmp_path, endpoints, monkeypatch):
    monkeypatch.chdir(tmp_path)
    whole, steps = (
        block.text for block in blocks(ROOT / "docs" / "training/embed-in-a-program.md") if block.language == "python"
    )
    program = whole.replace("127.0.0.1:4001,127.0.0.1:4003,127.0.0.1:4005", endpoints[0])
    program = program.replace("await asyncio.Event().wait()", "pass") + steps
    printed = subprocess.check_output([sys.executable, "-c", program, endpoints[0]], text=True)
    assert re.fullmatch(rf"{endpoints[0]} leads with token .+\nTrue\n", printed)


def test_member_with_data_does_not_start_beside_a_new_majority(tmp_path, endpoints):
    def start(count):
        member = Member(endpoints[0], endpoints[:count], data_dir=tmp_path)
        member.start()
        member.stop(0)

    start(1)
    (tmp_path / "data").mkdir(exist_ok=True)
    with pytest.raises(ConfigError, match="could form a second one"):
        start(3)
    start(2)
    start(3)
    start(1)
    start(3)  # the way back after "no quorum without"


def test_endpoint_must_be_one_of_the_members(tmp_path):
    with pytest.raises(ConfigError, match="is not one of the endpoints"):
        Member("d:1", "a:1,b:1,c:1", data_dir=tmp_path)


def test_small_client_names_the_full_package(tmp_path, monkeypatch):
    monkeypatch.setattr(raftkv, "find_spec", lambda _name: None)
    with pytest.raises(ModuleNotFoundError, match=r"raftkv\.embed needs .* install the full package"):
        Member("127.0.0.1:1", data_dir=tmp_path)


def test_import_loads_neither_the_server_nor_what_the_small_client_lacks():
    program = "import sys, raftkv.embed.job; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"raftkv.server", "rocksdict", "cryptography", "structlog", "click"}.intersection(loaded)


@pytest.mark.parametrize("setpriv", [None, "#!/bin/sh\necho unrecognized option >&2; exit 1\n"], ids=["none", "before 2.33"])
def test_process_ends_with_its_owner_whatever_setpriv_the_system_has(tmp_path, setpriv):
    if setpriv:
        (tmp_path / "setpriv").write_text(setpriv)
        (tmp_path / "setpriv").chmod(0o755)
    server = [sys.executable, "-c", "import time; print('runs', flush=True); time.sleep(300)", "serve", f"{tmp_path}/data"]
    program = (
        "import pathlib, sys; from raftkv.embed.process import Process;"
        f"Process('server', {server!r}, log=pathlib.Path(sys.argv[1])).start(); input()"
    )
    log, environment = tmp_path / "log", os.environ | {"PATH": str(tmp_path)}
    with ExitStack() as stack:
        stack.callback(kill_all, tmp_path)
        owner = stack.enter_context(
            subprocess.Popen([sys.executable, "-c", program, log], stdin=subprocess.PIPE, env=environment)
        )
        assert until(lambda: log.exists() and log.read_text()).startswith("runs")
        owner.kill()
        until(lambda: not processes_with(tmp_path), timeout_s=20)
