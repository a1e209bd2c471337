"""Password files, and docs/operations/rotate-password.md."""

import asyncio
import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.client.environment import access_from
from raftkv.errors import AuthFailedError, ConfigError, DeadlineExceededError
from raftkv.testing import Cluster
from tests.project.docs.shell import Shell

GUIDE = Path(__file__).parents[2] / "docs/operations/rotate-password.md"
TTL = 3


@pytest.fixture
def cluster():
    with Cluster(options={"bcrypt-cost": "4"}, user="root", password="secret") as cluster:
        root = cluster.client()
        root.put("/config", "on")
        root.role_add("root")
        for name, password in (("root", "secret"), ("alice", "old")):
            root.user_add(name, password)
            root.user_grant_role(name, "root")
        root.auth_enable()
        yield cluster


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "alice.password"
    file.write_text("old\n")
    return file


@pytest.mark.parametrize("first", ["file", "cluster"])
async def test_a_rotation_loses_no_hold_and_no_event(cluster, file, shell_path, first):
    access = ["--endpoints", cluster.endpoints[0], "--user", "alice", "--password-file", file]
    command = await asyncio.create_subprocess_exec(
        *("raftkv", "lock", "--ttl", str(TTL), "shell", *access, "--", "cat"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {"PATH": shell_path},
    )
    async with (
        asyncio.timeout(60),
        Client(cluster.endpoints, user="root", password="secret") as root,
        Client(cluster.endpoints, user="alice", password_file=file) as client,
        asyncio.TaskGroup() as tasks,
    ):
        try:
            command.stdin.write(b"holding\n")
            await command.stdout.readline()
            queue = client.queue("tasks", ttl=TTL)
            await queue.put("task")
            waiting = tasks.create_task(client.queue("later", ttl=TTL).get())
            async with client.lock("lock", ttl=TTL) as lock, queue.take() as job, client.watch("news") as watch:
                if first == "cluster":
                    await root.user_change_password("alice", "new")
                    file.write_text("")
                    await root.put("news", "1")
                    await asyncio.sleep(TTL / 3)
                    file.write_text("new\n")
                else:
                    file.write_text("new\n")
                    await client.put("news", "1")
                    await root.user_change_password("alice", "new")
                await asyncio.sleep(TTL + 1)
                lock.check()
                job.check()
                await client.put("news", "2")
                events = watch.events()
                assert [(await anext(events)).kv.value for _ in range(2)] == [b"1", b"2"]
                await root.queue("later").put("next")
                assert await waiting == b"next"
        finally:
            await command.communicate()
    assert command.returncode == 0


AFTER_MAIN = """
import sys, threading
from raftkv.client import BlockingClient
client = BlockingClient(sys.argv[1], user="alice", password_file=sys.argv[2])
client.get("/config")
def work():
    threading.main_thread().join()
    with open(sys.argv[2], "w") as file:
        file.write("new")
    client.user_change_password("alice", "new")
    print(client.get("/config").value.decode())
threading.Thread(target=work).start()
"""


def test_the_file_is_read_again_after_the_main_thread_has_ended(cluster, file):
    assert subprocess.check_output([sys.executable, "-c", AFTER_MAIN, cluster.endpoints[0], file], text=True) == "on\n"


def test_the_guide_works(cluster, file, shell_path):
    environment = os.environ | {"PATH": shell_path, "RAFTKV_ENDPOINTS": cluster.endpoints[0]}
    environment |= {"RAFTKV_USER": "alice", "RAFTKV_PASSWORD_FILE": str(file)}
    with (
        BlockingClient(cluster.endpoints, user="alice", password_file=file) as client,
        Shell(file.parent, environment) as shell,
    ):
        assert client.get("/config") is not None
        for block in GUIDE.read_text().split("```console\n")[1:]:
            text = "\n".join(line.strip() for line in block.partition("```")[0].strip().splitlines())
            for step in f"\n{text}".split("\n$ ")[1:]:
                command, _, expected = step.partition("\n")
                shell.type(command, expected and f"{expected}\n")
        assert file.read_text() != "old\n"
        assert client.get("/config") is not None
        with pickle.loads(pickle.dumps(client)) as copy:
            assert copy.get("/config") is not None


@pytest.mark.parametrize("content", [b"old", b"old\r\n", b"\xef\xbb\xbfold\n\n"])
def test_line_ends_and_a_bom_are_no_part_of_the_password(cluster, file, content):
    file.write_bytes(content)
    with BlockingClient(cluster.endpoints, user="alice", password_file=file) as client:
        assert client.get("/config") is not None


def test_a_call_names_a_file_that_stays_outdated(cluster, file):
    with BlockingClient(cluster.endpoints, user="alice", password_file=file) as client:
        client.user_change_password("alice", "new")
        with pytest.raises(DeadlineExceededError, match="lacks the current password of alice"):
            client.put("key", "value", timeout=2)


def test_a_rejection_names_blanks_in_the_file(cluster, file):
    file.write_text("old \n")
    with (
        BlockingClient(cluster.endpoints, user="alice", password_file=file) as client,
        pytest.raises(AuthFailedError, match="blanks"),
    ):
        client.get("/config")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "needs a user"),
        ({"user": "a", "password": "b"}, "remove one"),
        ({"user": "a", "password_file": "/"}, "cannot read"),
    ],
)
def test_a_doubtful_login_is_refused(file, arguments, message):
    with pytest.raises(ConfigError, match=message):
        Client("127.0.0.1:1", **{"password_file": file} | arguments)


def test_child_processes_get_the_file_instead_of_the_password(file):
    variables = {"RAFTKV_ENDPOINTS": "a:1", "RAFTKV_USER": "alice", "RAFTKV_PASSWORD_FILE": str(file)}
    assert access_from(variables).environment() == variables
