"""Uses raftkv as installed in the environment RAFTKV_INSTALLED, which has its declared dependencies and nothing else."""

import doctest
import json
import os
import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.campaigns import campaign
from tests.project.docs.pages import blocks, examples
from tests.surface.releases import ROOT, environment_of

INSTALLED = Path(os.environ["RAFTKV_INSTALLED"])
OPTIONAL = {
    "raftkv.jax": {"jax"},
    "raftkv.torch": {"torch"},
    "raftkv_chaos.rehearse.worker": {"torch"},
    "raftkv.testing.fixtures": {"pytest"},
    "raftkv.testing.stray_calls": {"pytest"},
    "raftkv._net.tracing.otlp": {"opentelemetry"},
    "raftkv.client.transport.spans": {"opentelemetry"},
}
"""Modules that need a package which is no dependency."""
TRACE_SEEDS = int(os.environ.get("TRACE_SEEDS", campaign(8, 200)))


@pytest.fixture
def run(tmp_path):
    """Runs a program of the environment in an empty folder, and returns its output."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}

    def run(program, *arguments, code=0, other_code=None, env=clean):
        command = [INSTALLED / "bin" / program, *map(textwrap.dedent, arguments)]
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
        assert done.returncode in {code, other_code}, done.stdout + done.stderr
        return done.stdout + done.stderr if code else done.stdout

    return run


def test_it_is_the_expected_build_and_has_the_proto_files(run, pytestconfig):
    assert f"Build: {pytestconfig.getoption('build')}," in run("raftkv", "version")
    protos = Path(run("python", "-c", "import raftkv.pb; print(raftkv.pb.get_include())").strip())
    assert protos.is_relative_to(INSTALLED)
    assert (protos / "raftkv/rendezvous.proto").is_file()


def test_every_module_can_be_imported(run):
    program = """
        import importlib, importlib.metadata, json

        missing = {}
        for file in importlib.metadata.files("raftkv"):
            if file.suffix == ".py" and file.stem != "__main__":
                name = ".".join(file.with_suffix("").parts).removesuffix(".__init__")
                try:
                    importlib.import_module(name)
                except ModuleNotFoundError as error:
                    missing[name] = error.name
        print(json.dumps(missing))
    """
    missing = json.loads(run("python", "-c", program))
    assert "raftkv.testing.fixtures" in missing, "the environment has more than the dependencies"
    for module, package in missing.items():
        assert any(package in needs for name, needs in OPTIONAL.items() if f"{module}.".startswith(f"{name}.")), module


def test_the_signatures_of_the_clients_can_be_inspected(run):
    """That evaluates the annotations, in which protobuf's enums meet `|`."""
    program = """
        import inspect
        from raftkv.client import BlockingClient, Client

        for client in (Client, BlockingClient):
            for name, method in inspect.getmembers(client, inspect.isfunction):
                print(name, inspect.signature(method))
    """
    assert "alarm_disarm (self" in run("python", "-c", program)


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_writes_and_an_election_survive_a_killed_leader(run, transport):
    program = f"""
        import urllib.request
        from concurrent.futures import ThreadPoolExecutor
        from raftkv.testing import Cluster

        with ThreadPoolExecutor() as pool, Cluster(3) as cluster:
            assert b"<script" in urllib.request.urlopen(cluster.nodes[0].client_url + "/ui/").read()
            first, second = (cluster.client(timeout=60, transport={transport!r}) for _ in range(2))

            @second.leader_only("scheduler", ttl=60)
            def take_over(leadership):
                return second.counter("steps").get()

            @first.leader_only("scheduler", ttl=60)
            def lead(leadership):
                standby = pool.submit(take_over)
                for step in range(20):
                    first.counter("steps").add(1)
                    if step == 10:
                        cluster.kill_leader()
                return standby

            print(lead().result(60))
    """
    assert run("python", "-c", program) == "20\n"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", range(0, TRACE_SEEDS, 4))
def test_a_seed_gives_the_same_trace_as_with_the_source(run, first):
    """For the compiled build, this tests mypyc and the rewriting in hatch_build.py."""
    arguments = ("sim", f"--seeds={first}..{first + 4}", "--workload=all", "--time=10", "--traces", "--no-shrink")
    assert "Build: interpreted," in run("raftkv", "version", env=environment_of(ROOT))
    # The only seed of a workload may be void, and still has a trace.
    outputs = [run("raftkv-chaos", *arguments, other_code=2, **options) for options in ({}, {"env": environment_of(ROOT)})]
    installed, source = (sorted(line for line in output.splitlines() if line.startswith("trace ")) for output in outputs)
    assert len(installed) == 4
    assert installed == source


def test_the_chaos_run_of_the_readme_passes_and_the_checker_reads_its_history(run):
    (example,) = examples(next(block.text for block in blocks(ROOT / "README.md") if "$ raftkv-chaos" in block.text))
    printed = run(*example.command.split(), "--folder=run")
    assert doctest.OutputChecker().check_output(example.output, printed, doctest.ELLIPSIS), printed
    history = ("run/history/store.jsonl", "--log=run/history/log.jsonl")
    assert run("raftkv-jepsen", "check", *history, "--model=etcd", "--html=report.html").startswith("ok")


def test_the_checker_finds_a_stale_read(run, tmp_path):
    steps = [("write", 1), ("write", 2), ("read", 1)]
    events = [f"{{:process 0, :type :{kind}, :f :{f}, :value {value}}}\n" for f, value in steps for kind in ("invoke", "ok")]
    (tmp_path / "stale.edn").write_text("".join(events))
    assert run("raftkv-jepsen", "check", "stale.edn", "--model=register", code=1).startswith("violation")


def test_the_command_for_planted_bugs_names_what_it_needs(run):
    assert "mutants" in run("raftkv-chaos", "--help")
    assert "in a checkout" in run("raftkv-chaos", "mutants", "--only", "R3", code=1)
