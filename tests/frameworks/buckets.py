"""Buckets for checkpoints: a directory behind FUSE mounts, and moto's S3 on loopback."""

import os
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.testing.ports import Ports

RCLONE = Path(sys.prefix, "rclone/bin/rclone")
NEVER = "1h"
"""A write-back delay."""
CAP_SYS_ADMIN = 21


def _may_mount():
    """fusermount3 is setuid, so the bounding set of capabilities decides."""
    with suppress(OSError), Path("/dev/fuse").open("r+b", buffering=0):
        return bool(int(Path("/proc/self/status").read_text().partition("CapBnd:")[2].split()[0], 16) >> CAP_SYS_ADMIN & 1)
    return False


needs_fuse = pytest.mark.skipif(not _may_mount(), reason="this machine lacks FUSE")


def _wait_until(reached):
    deadline = SystemClock().now() + 60
    while not reached():
        assert SystemClock().now() < deadline
        time.sleep(0.02)


@contextmanager
def _running(command, is_ready):
    with subprocess.Popen(command) as process:
        try:
            _wait_until(lambda: process.poll() is not None or is_ready())
            assert process.poll() is None, command
            yield
        finally:
            process.kill()


@contextmanager
def _mounted(command, bucket, path):
    bucket.mkdir(exist_ok=True)
    path.mkdir(exist_ok=True)
    try:
        with _running(command, path.is_mount):
            yield
    finally:
        subprocess.run(["fusermount3", "-uz", path], check=False)


def mountpoint(bucket, path, *options):
    return _mounted([sys.executable, Path(__file__).with_name("mountpoint_model.py"), bucket, path, *options], bucket, path)


def rclone(bucket, path, cache, write_back="100ms"):
    """The end of the block kills the mount. Its pending uploads are lost, unless a later mount has the same cache."""
    options = ["--vfs-cache-mode=writes", f"--vfs-write-back={write_back}", "--dir-cache-time=1s"]
    return _mounted([RCLONE, "mount", bucket, path, f"--config={os.devnull}", f"--cache-dir={cache}", *options], bucket, path)


def wait_for_uploads(cache):
    def is_clean():
        with suppress(FileNotFoundError):
            return all('"Dirty": false' in each.read_text() for each in cache.glob("vfsMeta/**/*") if each.is_file())
        return False

    _wait_until(is_clean)


@contextmanager
def moto():
    """Yields the environment variables that lead to s3://bucket."""

    def create_bucket():
        with suppress(ConnectionRefusedError), closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("PUT", "/bucket")
            return connection.getresponse().status == 200
        return False

    with Ports() as ports:
        port = ports.take()
        with _running([sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)], create_bucket):
            yield {
                **dict.fromkeys(["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"], f"http://127.0.0.1:{port}"),
                **dict.fromkeys(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], "dummy"),
                **dict.fromkeys(["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"], os.devnull),
                "AWS_DEFAULT_REGION": "us-east-1",
                "AWS_EC2_METADATA_DISABLED": "true",
                "no_proxy": "127.0.0.1",
            }
