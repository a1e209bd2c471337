"""Debian's Redis, which the Makefile unpacks into the clients' environment, through redis-py in a thread pool."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import redis

from raftkv.embed.process import Process
from raftkv.testing.ports import Ports
from raftkv_jepsen.testing import Recorder, check_history
from tests.interop.etcd_clients.programs import CLIENTS

DEBIAN = CLIENTS / "debian"
pytestmark = pytest.mark.slow


def wait_until(process, condition):
    while True:
        with suppress(redis.ConnectionError):
            if condition():
                return
        process.ended_within(0.02)
        process.check_running()


@pytest.fixture
def start_redis(tmp_path):
    def start(name, *options):
        port = ports.take()
        command = [DEBIAN / "usr/bin/redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", tmp_path, "--save", ""]
        command += ["--dbfilename", f"{name}.rdb", "--repl-diskless-sync-delay", 0, *options]
        environment = os.environ | {"LD_LIBRARY_PATH": ":".join(map(str, DEBIAN.glob("usr/lib/*-linux-gnu")))}
        process = Process(name, list(map(str, command)), log=tmp_path / f"{name}.log", environment=environment)
        process.start()
        stack.callback(process.end)
        client = stack.enter_context(redis.Redis("127.0.0.1", port, retry=None))
        wait_until(process, lambda: client.info("replication").get("master_link_status", "up") == "up")
        return client, port

    with Ports() as ports, ExitStack() as stack:
        yield start


def validity_of(writer, reader, recorder, numbers):
    def write_and_read(number):
        key, fields = f"key-{number % 3}", {b"number": b"%d" % number}
        with recorder.call("write", fields, key=key):
            writer.hset(key, mapping=fields)
        with recorder.call("read", key=key) as call:
            call.result = reader.hgetall(key)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(write_and_read, numbers))
    return check_history(recorder.history(), "register").validity


def test_redis_alone_is_ok_and_a_frozen_replica_is_a_violation(start_redis, tmp_path):
    primary, port = start_redis("primary")
    recorder = Recorder(tmp_path / "run")
    assert validity_of(primary, primary, recorder, range(100)) == "ok"

    replica, _ = start_redis("replica", "--replicaof", "127.0.0.1", port)
    replica.replicaof("NO", "ONE")
    assert validity_of(primary, replica, recorder, range(100, 200)) == "violation"
