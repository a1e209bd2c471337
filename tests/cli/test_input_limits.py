"""Input that is too deep or has no end is rejected in one line that names the limit."""

from pathlib import Path
from tempfile import TemporaryFile

import pytest

from raftkv.errors import ConfigError
from raftkv.testing.ports import Ports
from raftkv_cli.options.config_file import read_config_file
from tests.harness.preloaded import ForkedCommand

pytestmark = pytest.mark.slow

DEEP = "nested deeper than the limit of 32 levels"
LAUGHS = "a0: &a0 [lol]\n" + "".join(f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 12))
CHAIN = "a0: &a0 [x]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}]\n" for n in range(1, 100))
FILES = {
    "lists.toml": ("name = " + "[" * 50_000 + "]" * 50_000, DEEP),
    "few-lists.toml": ("name = " + "[" * 40 + "]" * 40, DEEP),
    "tables.toml": ("name = " + "{a=" * 9000 + "1" + "}" * 9000, DEEP),
    "dotted.toml": ("a." * 100_000 + "a = 1", DEEP),
    "heading.toml": ("[" + "'a b' . " * 20_000 + "a]", DEEP),
    "number.toml": ("max-jobs = " + "9" * 9000, "too many digits"),
    "lists.yaml": ("name: " + "[" * 50_000, DEEP),
    "items.yaml": ("name:\n" + "- " * 50_000 + "a", DEEP),
    "objects.json": ('{"a":' * 9000 + "1" + "}" * 9000, DEEP),
    "chain.yaml": (CHAIN, DEEP),
    "laughs.yaml": (LAUGHS, "with its aliases expanded, is longer than the limit of 256 KiB"),
    "itself.yaml": ("name: &a [*a]", "recursive"),
    "long.yaml": ("#" * 300_000, "longer than the limit of 256 KiB"),
}


@pytest.mark.parametrize("name", FILES)
def test_config_file_beyond_a_limit(tmp_path, name):
    text, reason = FILES[name]
    (tmp_path / name).write_text(text)
    with pytest.raises(ConfigError, match=reason):
        read_config_file(tmp_path / name)


def test_aliases_within_the_limit_work(tmp_path):
    (tmp_path / "a.yaml").write_text("listen-client-urls: &urls [http://a:1, http://b:1]\nadvertise-client-urls: *urls\n")
    assert dict(read_config_file(tmp_path / "a.yaml"))["advertise-client-urls"] == "http://a:1,http://b:1"


@pytest.mark.parametrize(
    ("command", "limit"),
    [
        ("put key", "32 MiB"),
        ("txn", "64 MiB"),
        ("watch -i", "4 MiB"),
        ("user add name --interactive=false", "16 MiB"),
        ("serve --config-file /dev/zero", "256 KiB"),
    ],
)
def test_endless_input(command, limit):
    with Path("/dev/zero").open("rb") as endless, TemporaryFile() as output, Ports() as ports:
        unused = [] if command.startswith("serve") else [f"--endpoints=127.0.0.1:{ports.take()}"]
        process = ForkedCommand(
            [*unused, *command.split()], stdin=endless.fileno(), stdout=output.fileno(), stderr=output.fileno()
        )
        try:
            assert process.wait(30) == 2
        finally:
            process.kill()
        output.seek(0)
        (line,) = output.read().decode().splitlines()
    assert line.endswith(f"is longer than the limit of {limit}")
