"""The value of RAFTKV_ADOPT, and the launches that are declined."""

import inspect
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from torch.distributed.elastic.rendezvous import RendezvousParameters, c10d_rendezvous_backend
from torch.distributed.elastic.rendezvous.api import rendezvous_handler_registry as registry

from raftkv import _torchrun
from raftkv.errors import ConfigError
from raftkv.pb import rendezvous as pb
from raftkv.torch._adopt import handler, handshake, launch
from raftkv.torch._adopt.launch import Launch
from raftkv.torch._libraries import TORCH
from raftkv.training.job_account import line_of, why_failed


def command(backend="static", min_nodes=2, **config):
    return RendezvousParameters(backend, "localhost:1", "none", min_nodes, 2, **{"rank": 0, **config})


@pytest.fixture
def create(monkeypatch):
    monkeypatch.setattr(registry, "_registry", dict(registry._registry))

    def create(value):
        os.environ["RAFTKV_ADOPT"] = value
        _torchrun.get_handler()
        return registry.create_handler(command())

    return create


@pytest.mark.parametrize("value", ["", "0", " 0\r", '""', "False"])
def test_nothing_changes_without_a_value(create, capsys, value):
    before = dict(registry._registry)
    create(value)
    assert (registry._registry, capsys.readouterr().err) == (before, "")


def test_entry_point_imports_nothing_more():
    program = "import sys, raftkv._adoption, raftkv._torchrun as plugin; plugin.get_handler(); print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert [each for each in modules if each.startswith(("raftkv", "torch"))] == [
        "raftkv",
        "raftkv._adoption",
        "raftkv._torchrun",
    ]


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("restart=3", "did you mean restarts"),
        ("restarts=3 preload=torch", "restarts=3 preload=torch: write a whole number"),
        ("3", "such as restarts=3"),
        ("job=", "options with values"),
        ("job=a/b", "without slashes"),
        ("job=a\u200cb", "cannot be printed: remove them"),
        ("port=70000", "port=70000: write"),
        ("hang_timeout=soon", "hang_timeout=soon: write"),
        ("notice_signals=SIGNONE", "SIGNONE"),
        ("health_check=gpus", "gpus"),
        ("embed=false", "sets this itself"),
        ("slot=1", "sets this itself"),
    ],
)
def test_bad_option_is_an_error_when_the_handler_is_created(create, value, error):
    with pytest.raises(ConfigError, match=error):
        create(value)


@pytest.mark.parametrize(
    "value", ["restarts=3", "'restarts=3'\r", " 1, restarts = 3,", "embed=true,master_addr=rank0,restarts=3"]
)
def test_value_works_as_people_write_it(value):
    assert Launch(command(), value, 7).restarts == 3


def test_nothing_is_on_unless_it_is_requested():
    plain = Launch(command(), "1", 0)
    assert (plain.restarts, plain.options["preload"], plain.options["hang_timeout"]) == (0, None, None)
    assert [Launch(command(), value, 7).restarts for value in ("1", "restarts=0")] == [7, 0]


def test_commands_own_options_apply_or_are_named():
    given = {"timeout": "40", "read_timeout": "420", "rdzv_backend": "c10d", "ttl": "soon"}
    static, c10d = Launch(command(**given), "1", 0), Launch(command("c10d", join_timeout="50", **given), "1", 0)
    assert static.ignored == c10d.ignored == ["rdzv_backend", "ttl"]
    assert [(each.options["join_timeout"], each.store_timeout_s) for each in (static, c10d)] == [(40, 40), (50, 420)]


@pytest.mark.parametrize("name", [*launch.ACCESS_VARIABLES, "TORCH_DISABLE_SHARE_RDZV_TCP_STORE"])
def test_variable_is_an_obstacle_unless_it_is_empty(name):
    os.environ[name] = ""
    assert not Launch(command("c10d"), "1", 0).obstacle()
    os.environ[name] = "1"
    assert f"{name} is set" in Launch(command("c10d"), "1", 0).obstacle()


def test_forms_that_cannot_keep_the_contract_are_obstacles():
    assert "store_type" in Launch(command("c10d", store_type="file"), "1", 0).obstacle()
    assert "--node-rank" in Launch(command(rank=2), "1", 0).obstacle()
    assert "restarts=N" in Launch(command("c10d", 1), "1", 0).obstacle()
    assert Launch(command("c10d", 1), "1", 1).obstacle() == Launch(command("static", 1), "1", 0).obstacle() == ""


def test_missing_private_name_declines_with_one_line(create, monkeypatch, capsys):
    monkeypatch.delattr("torch.distributed.elastic.rendezvous.utils._matches_machine_hostname")
    native = create("1")
    (line,) = capsys.readouterr().err.splitlines()
    assert (type(native).__name__, "_matches_machine_hostname" in line) == ("StaticTCPRendezvous", True)
    assert "RAFTKV_ADOPT" not in os.environ
    assert native.shutdown()
    assert os.environ["RAFTKV_ADOPT"] == "1"


def test_agent_in_another_thread_declines(create, capsys):
    with ThreadPoolExecutor() as pool:
        pool.submit(create, "1").result()
    assert "main thread" in capsys.readouterr().err


def test_torch_has_the_names_and_values_that_adoption_uses():
    TORCH.require(handler.PRIVATE_NAMES)
    source = inspect.getsource(c10d_rendezvous_backend)
    for text in (f'"{handshake.C10D_STATE}" + run_id', str(launch.C10D_PORT), f'"read_timeout", {launch.C10D_READ_TIMEOUT_S}'):
        assert text in source


@pytest.mark.parametrize(
    ("host", "has_master_addr", "advises_option"),
    [("127.0.0.1", False, True), ("127.0.0.1", True, False), ("h1", False, False)],
)
def test_timeout_at_a_fixed_address_advises_the_environment(host, has_master_addr, advises_option):
    text = f"The client socket has timed out after 3000ms while trying to connect to ({host}, 1234)."
    status = pb.JobStatus(rules=9, end=pb.End(kind=pb.End.WORKER_FAILED, text=text))
    (line,) = map(line_of, why_failed(status, has_master_addr=has_master_addr))
    assert ("env://" in line, "master_addr=rank0" in line) == (True, advises_option)
