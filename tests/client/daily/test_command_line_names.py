"""Names and values as users have them: nested locks, large values, ids of leases."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_cli import root
from raftkv_cli.commands.member import MemberId
from raftkv_cli.options.parameter_types import LeaseType, SizeType
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.harness.preloaded import run_raftkv


def raftkv(node: ServerCluster, *words: str, text: bytes = b"") -> tuple[int, bytes, bytes]:
    done = run_raftkv("--endpoints", node.endpoints[0], *words, text=text)
    return done.returncode, done.stdout, done.stderr


def test_a_program_in_two_locks_sees_the_inner_one(node: ServerCluster) -> None:
    inner = [*RAFTKV, "--endpoints", node.endpoints[0], "lock", "inner", "--", "env"]
    code, output, _ = raftkv(node, "lock", "outer", "--", *inner)
    variables = dict(line.split(b"=", 1) for line in output.splitlines() if b"=" in line)
    assert code == 0
    assert variables[b"ETCD_LOCK_KEY"].startswith(b"inner/")
    assert variables[b"RAFTKV_LOCK_TOKEN"].startswith(variables[b"ETCD_LOCK_REV"] + b"@")


def test_a_waiting_command_names_the_key_that_it_waits_for(node: ServerCluster) -> None:
    for command in (["lock", "job"], ["elect", "chief", "me"]):
        with CommandLine(RAFTKV, node.endpoints, *command) as holding:
            key = holding.read_until(b"/", b"\n").splitlines()[0]
            with CommandLine(RAFTKV, node.endpoints, *command, one_output=True) as waiting:
                waiting.read_until(b"%s: waiting for the owner of %s\n" % (command[1].encode(), key))
                holding.end(signal.SIGINT)
                waiting.read_until(b"\n" + key[: key.index(b"/") + 1])  # its own key, in a line after that of the owner's
                assert waiting.end(signal.SIGINT)[0] == 0


def test_a_lock_is_independent_of_the_locks_and_keys_below_its_name(node: ServerCluster) -> None:
    lease = raftkv(node, "lease", "grant", "600")[1].split()[1].decode()
    assert raftkv(node, "put", "task/worker/3", "v", "--lease", lease)[0] == 0
    inner = [*RAFTKV, "--endpoints", node.endpoints[0], "lock", "task", "--", "echo", "both"]
    assert raftkv(node, "lock", "task/8", "--", *inner) == (0, b"both\n", b"")


@pytest.mark.parametrize(
    ("value", "shown", "error_text"),
    [
        (b"x" * 200_000, b"none", b"ETCD_WATCH_VALUE is omitted: its 200002 bytes are too long"),
        (b"a\0b\xff\n", rb'"a\x00b\xff\n"', b""),
        ("größe".encode(), '"größe"'.encode(), b""),
    ],
    ids=["200 kB", "binary", "UTF-8"],
)
def test_a_watch_runs_its_program_for_any_value(node: ServerCluster, value: bytes, shown: bytes, error_text: bytes) -> None:
    key = f"spec/{len(value)}"
    assert raftkv(node, "put", key, text=value)[0] == 0
    program = 'printf "<%s>\\n" "${ETCD_WATCH_VALUE-none}"; exit 9'
    with CommandLine(RAFTKV, node.endpoints, "watch", key, "--rev", "1", "--", "sh", "-c", program) as watching:
        code, output, error_texts = watching.end()
    assert code == 1
    assert b"<" + shown + b">" in output
    assert error_text in error_texts
    assert b"exit status 9" in error_texts


@pytest.mark.parametrize("words", [("timetolive",), ("keep-alive",), ("keep-alive", "--once"), ("revoke",)], ids=" ".join)
def test_a_missing_lease_gives_exit_code_1(node: ServerCluster, words: tuple[str, ...]) -> None:
    assert raftkv(node, "lease", *words, "1234")[0] == 1


@pytest.mark.parametrize("options", [(), ("--hex",)], ids=["decimal", "hexadecimal"])
def test_the_id_in_json_can_be_given_to_any_command(node: ServerCluster, options: tuple[str, ...]) -> None:
    identity = "1"
    while len(identity) < 16:  # one of a thousand ids has fewer decimal digits, and needs --hex
        identity = str(json.loads(raftkv(node, "lease", "grant", "600", "-w", "json", *options)[1])["ID"])
    assert raftkv(node, "put", "leased", "v", "--lease", identity) == (0, b"OK\n", b"")
    compare = f'lease("leased") = "{identity}"\n\nget leased\n\n\n'
    assert raftkv(node, "txn", text=compare.encode())[1].startswith(b"SUCCESS")
    assert b"attached keys([leased])" in raftkv(node, "lease", "timetolive", identity, "--keys")[1]
    assert raftkv(node, "lease", "revoke", identity)[0] == 0


def test_keep_alive_continues_while_a_node_restarts(node: ServerCluster) -> None:
    identity = raftkv(node, "lease", "grant", "9")[1].split()[1].decode()
    with CommandLine(RAFTKV, node.endpoints, "lease", "keep-alive", identity) as keeping:
        keeping.read_until(b"keepalived")
        node.nodes[0].kill()
        node.nodes[0].start()
        keeping.output = b""
        keeping.read_until(b"keepalived")
        assert raftkv(node, "lease", "revoke", identity)[0] == 0
        assert keeping.end()[::2] == (0, b"")


def commands(command: click.Command) -> Iterator[click.Command]:
    """Yields all commands below a group, except those that send no requests."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in set(command.list_commands(context)) - {"serve", "dev"}:
            yield from commands(command.get_command(context, name))
    else:
        yield command


def words_with(number: str, wanted: click.Parameter, command: click.Command, directory: Path) -> list[str]:
    """Returns a command line with a number for one parameter and valid values for the others."""
    options, arguments = [], []
    for parameter in command.params:
        if parameter is wanted or parameter.required:
            value = number if parameter is wanted else str(directory) if parameter.name == "directory" else "1"
            if isinstance(parameter, click.Option):
                options.append(f"{parameter.opts[0]}={value}")
            else:
                arguments.append(value)
    return [*options, *(["--"] if wanted.param_type_name == "argument" else []), *arguments]


@pytest.mark.parametrize("number", ["9" * 30, "-" + "9" * 30, "9" * 5000], ids=["large", "negative", "endless"])
def test_a_number_that_is_too_large_is_a_usage_error(number: str, tmp_path: Path) -> None:
    types = (click.types.IntParamType, LeaseType, MemberId, SizeType)
    found = [
        (each, parameter) for each in commands(root.raftkv) for parameter in each.params if isinstance(parameter.type, types)
    ]
    assert len(found) > 30
    for command, parameter in found:
        with pytest.raises(click.BadParameter) as refused:
            command.make_context(command.name, words_with(number, parameter, command, tmp_path))
        assert refused.value.param is parameter


def test_a_line_break_in_the_quotes_of_a_transaction_is_explained(node: ServerCluster) -> None:
    for text in (b'\nput k "one\ntwo"\n\n\n', b'value("k") = "one\ntwo"\n\n\n\n', b"\nput k 'one\ntwo'\n\n\n"):
        code, _, error_text = raftkv(node, "txn", text=text)
        assert (code, b"write a line break as \\n, in double quotes" in error_text) == (2, True)


def test_variables_from_files_of_windows_and_docker_are_understood(
    node: ServerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {
        "ENDPOINTS": f'"{node.endpoints[0]}"\r',
        "COMMAND_TIMEOUT": "20s\r",
        "WRITE_OUT": "'json'",
        "USER": "\r",
    }.items():
        monkeypatch.setenv(f"RAFTKV_{name}", value)
    assert "header" in json.loads(run_raftkv("get", "nothing").stdout)
