"""Imports of the client: fast, because modules are loaded on first use."""

import os
import pickle
import subprocess
import sys

import pytest

import raftkv.client
from tests.client.programs import run

pytestmark = pytest.mark.builtin_transport

FOR_FEW = {
    "hpack": "loaded with the first connection",
    "raftkv.preflight": "for training jobs",
    "raftkv.client.jobs.rendezvous": "for training jobs",
    "raftkv.pb.rendezvous": "for training jobs",
    "raftkv._cluster.config": "for nodes",
    "structlog": "for nodes",
    "opentelemetry": "for programs that trace",
    "pathlib": "what the standard library loads only when asked",
}


def loaded_by(program: str) -> set[str]:
    """The modules that a fresh interpreter has loaded after the program."""
    command = [sys.executable, "-c", f"import sys\n{program}\nprint(*[each.__name__ for each in list(sys.modules.values())])"]
    unmeasured = {
        name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")
    }  # it loads modules, too
    return set(subprocess.run(command, env=unmeasured, capture_output=True, text=True, check=True, timeout=60).stdout.split())


def test_importing_the_package_loads_neither_the_event_loop_nor_the_messages():
    loaded = loaded_by("import raftkv.client") - loaded_by("import logging")  # on Python 3.14 that loads inspect
    assert not {"asyncio", "google.protobuf", "ssl", "inspect", *FOR_FEW} & loaded
    assert {module for module in loaded if module.startswith("raftkv.")} == {
        "raftkv.client",
        "raftkv.client.forked",
        "raftkv.client.threads",
    }


def test_making_a_client_loads_nothing_that_only_some_programs_need():
    assert not FOR_FEW.keys() & loaded_by("from raftkv.client import BlockingClient, Client\nBlockingClient('a:1')")


def test_every_public_name_can_be_imported_listed_and_pickled():
    assert set(dir(raftkv.client)) == set(raftkv.client.__all__)
    for name in raftkv.client.__all__:
        value = getattr(raftkv.client, name)
        if isinstance(value, type) and (value.__module__ or "").startswith("raftkv.client"):
            assert pickle.loads(pickle.dumps(value)) is value


def test_modules_that_are_loaded_on_demand_are_there_without_an_import_of_their_own():
    program = "import raftkv.client\nprint(raftkv.client.live_config.LiveConfig is raftkv.client.LiveConfig)"
    printed = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60).stdout
    assert printed == "True\n"


def test_an_unknown_name_is_an_import_error():
    assert not hasattr(raftkv.client, "Clinet")


@pytest.mark.slow
def test_every_module_can_be_the_first_that_a_program_imports() -> None:
    """Modules that are loaded on first use are imported in a thread, which must not wait for a module that waits for it."""
    program = """
        import os, signal
        import asyncio, dataclasses, google.protobuf.descriptor_pb2  # once, instead of in each child
        from pathlib import Path
        import raftkv

        for file in sorted((Path(raftkv.__file__).parent / "client").rglob("*.py")):
            module = ".".join(file.relative_to(Path(raftkv.__file__).parents[1]).with_suffix("").parts)
            if not (child := os.fork()):
                signal.alarm(60)
                __import__(module.removesuffix(".__init__"))
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0, module
    """
    run(program)
