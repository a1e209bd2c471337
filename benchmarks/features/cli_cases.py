"""The cases of the command line, most of which also run with etcdctl. Each includes the start of the program."""

import json
import subprocess
from base64 import b64encode
from threading import Timer

from benchmarks.aged_store import TIMEOUT_S, WrongAnswerError
from benchmarks.features.trial import DATA, TTL_S, Case, Trial, Values, expect, values_of
from raftkv.pb import rpc
from raftkv.recipes.requests import under
from raftkv_chaos.rigs.etcd import ETCDCTL, EtcdCluster

ETCDUTL = ETCDCTL.with_name("etcdutl")


def _get(trial: Trial) -> None:
    values = trial.written(1, trial.size)
    expect(_timed(trial, "get", *values), _printed(values))


def _list(trial: Trial) -> None:
    expect(_timed(trial, "get", DATA, "--prefix"), _printed(trial.store.data))


def _list_json(trial: Trial) -> None:
    kvs = json.loads(_timed(trial, "get", DATA, "--prefix", "-w", "json"))["kvs"]
    expect([kv["value"].encode() for kv in kvs], [b64encode(value) for value in trial.store.data.values()])


def _count(trial: Trial) -> None:
    _expect_in(_timed(trial, "get", DATA, "--prefix", "--count-only", "-w", "fields"), b'"Count" : %d\n' % trial.size)


def _catch_up(trial: Trial) -> None:
    events = b"".join(b"PUT\n%b\n%b\n" % each for each in trial.store.data.items())
    _timed_until(trial, events, "watch", DATA, "--prefix", f"--rev={trial.store.first_revision}")


def _checksum(trial: Trial) -> None:
    _expect_in(_timed(trial, "endpoint", "hashkv"), b", %d" % trial.store.ask(rpc.HashKVRequest()).hash)


def _save(trial: Trial) -> None:
    _timed(trial, "snapshot", "save", "snapshot")
    trial.store.expect_snapshot((trial.directory / "snapshot").stat().st_size)


def _restore(trial: Trial) -> None:
    _output(trial, [*_program(trial), "snapshot", "save", "snapshot"])
    restored = type(trial.store.cluster)(trial.directory)
    node = restored.nodes[0]
    program = [str(ETCDUTL)] if isinstance(restored, EtcdCluster) else _program(trial)
    member = [f"--name={node.name}", f"--data-dir={node.data}", f"--initial-cluster={node.name}={node.peer_url}"]
    with trial.timed():
        _output(trial, [*program, "snapshot", "restore", "snapshot", *member, f"--initial-advertise-peer-urls={node.peer_url}"])
    with restored:
        expect(values_of(node.caller.ask(under(DATA), timeout_s=TIMEOUT_S).kvs), trial.store.data)


def _members(trial: Trial) -> None:
    _expect_in(_timed(trial, "member", "list"), trial.store.cluster.nodes[0].peer_url.encode())


def _status(trial: Trial) -> None:
    (endpoint,) = json.loads(_timed(trial, "endpoint", "status", "-w", "json"))
    expect(endpoint["Status"]["header"]["revision"], trial.store.revision())


def _compaction(trial: Trial) -> None:
    with trial.store.old_versions() as revision:
        _timed(trial, "compaction", str(revision), "--physical")


def _defragment(trial: Trial) -> None:
    with trial.store.fragmented():
        _timed(trial, "defrag")


def _put(trial: Trial) -> None:
    values = trial.values(1, trial.size)
    _timed(trial, "put", *values, stdin=b"".join(values.values()))
    expect(trial.store.read(trial.prefix), values)


def _txn(trial: Trial) -> None:
    values = _as_text(trial.values(trial.size))
    puts = b"".join(b"put %b %b\n" % each for each in values.items())
    _timed(trial, "txn", stdin=b'create("%b") = "0"\n\n%b\n\n' % (min(values), puts))
    expect(trial.store.read(trial.prefix), values)


def _delete(trial: Trial) -> None:
    trial.written(trial.size)
    expect((int(_timed(trial, "del", trial.prefix, "--prefix")), trial.store.read(trial.prefix)), (trial.size, {}))


def _grant(trial: Trial) -> None:
    lease = json.loads(_timed(trial, "lease", "grant", str(TTL_S), "-w", "json"))["ID"]
    expect(trial.store.granted_ttl(lease), TTL_S)


def _renew(trial: Trial) -> None:
    lease = trial.store.lease(trial.values(trial.size))
    _expect_in(_timed(trial, "lease", "keep-alive", "--once", f"{lease:x}"), b"TTL(%d)" % TTL_S)


def _revoke(trial: Trial) -> None:
    _timed(trial, "lease", "revoke", f"{trial.store.lease(trial.values(trial.size)):x}")
    expect(trial.store.read(trial.prefix), {})


def _lock(trial: Trial, *options: str) -> None:
    _expect_in(_timed(trial, "lock", trial.name, *options, "--", "printenv", "ETCD_LOCK_KEY"), trial.name.encode())


def _election(trial: Trial) -> None:
    _timed_until(trial, b"proposal\n", "elect", trial.name, "proposal")
    expect(trial.store.read(trial.prefix), {})


def _user(trial: Trial) -> None:
    name = trial.name
    with trial.timed():
        for command in (("role", "add", name), ("user", "add", f"{name}:{name}"), ("user", "grant-role", name, name)):
            _output(trial, [*_program(trial), *command])
    expect(trial.store.roles(name), [name])


# --- commands that etcdctl lacks ----------------------------------------------------------------------------------------


def _ls(trial: Trial) -> None:
    expect(_timed(trial, "ls", DATA).split()[::2], [b"NAME", *trial.store.data])


def _find(trial: Trial) -> None:
    expect(_timed(trial, "find", "0$", DATA).split(), [key for key in trial.store.data if key.endswith(b"0")])


def _du(trial: Trial) -> None:
    _expect_in(_timed(trial, "du", "-w", "json").replace(b" ", b""), b'"keys":%d,' % trial.size)


def _export(trial: Trial) -> None:
    expect([json.loads(line)["key"].encode() for line in _timed(trial, "export", DATA).splitlines()], [*trial.store.data])


def _import(trial: Trial) -> None:
    values = _as_text(trial.values(trial.size))
    _timed(trial, "import", "-", stdin=b"".join(b'{"key": "%b", "value": "%b"}\n' % each for each in values.items()))
    expect(trial.store.read(trial.prefix), values)


def _history(trial: Trial) -> None:
    values = [*trial.values(trial.size).values()]
    for value in values:
        trial.store.write({trial.name.encode(): value})
    versions = json.loads(_timed(trial, "history", trial.name, "-w", "json"))["versions"]
    expect([version["kv"]["value"].encode() for version in reversed(versions)], [b64encode(value) for value in values])


# --- running a command --------------------------------------------------------------------------------------------------


def _program(trial: Trial) -> list[str]:
    """Returns etcdctl for etcd, and otherwise the command line of the member's own build."""
    cluster = trial.store.cluster
    program = [str(ETCDCTL)] if isinstance(cluster, EtcdCluster) else cluster.program[:-1]  # without "serve"
    return [*program, f"--endpoints={trial.endpoint}", f"--command-timeout={TIMEOUT_S:g}s"]


def _output(trial: Trial, command: list[str | bytes], stdin: bytes = b"") -> bytes:
    done = subprocess.run(command, input=stdin, capture_output=True, cwd=trial.directory, check=False)
    if done.returncode:
        raise WrongAnswerError(f"exit code {done.returncode}: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout


def _timed(trial: Trial, *arguments: str | bytes, stdin: bytes = b"") -> bytes:
    with trial.timed():
        return _output(trial, [*_program(trial), *arguments], stdin)


def _timed_until(trial: Trial, end: bytes, *arguments: str | bytes) -> None:
    """Times a command that runs until SIGTERM, which it gets once its output ends with `end`."""
    output = bytearray()
    with trial.timed(), subprocess.Popen([*_program(trial), *arguments], stdout=subprocess.PIPE, bufsize=0) as process:
        assert process.stdout
        watchdog = Timer(TIMEOUT_S, process.kill)
        watchdog.start()
        try:
            while not (output.endswith(end)) and (piece := process.stdout.read(2**16)):
                output += piece
            process.terminate()
            process.wait()
        finally:
            watchdog.cancel()
    expect(output[-len(end) :], end)


def _expect_in(output: bytes, part: bytes) -> None:
    if part not in output:
        raise WrongAnswerError(f"the output lacks {part!r}: {output[:200]!r}")


def _printed(values: Values) -> bytes:
    return b"".join(b"%b\n%b\n" % each for each in values.items())


def _as_text(values: Values) -> Values:
    return {key: b64encode(value)[: len(value)] for key, value in values.items()}


SHARED: dict[str, Case] = {
    "list": _list,
    "list-json": _list_json,
    "count": _count,
    "catch-up": _catch_up,
    "checksum": _checksum,
    "snapshot-save": _save,
    "snapshot-restore": _restore,
    "member-list": _members,
    "status": _status,
    "compaction": _compaction,
    "defragment": _defragment,
    "get": _get,
    "put": _put,
    "txn": _txn,
    "delete": _delete,
    "lease-grant": _grant,
    "lease-renew": _renew,
    "lease-revoke": _revoke,
    "lock": _lock,
    "election": _election,
    "user": _user,
}
"""The cases that etcdctl or etcdutl has, too."""
CLI: dict[str, Case] = SHARED | {
    "ls": _ls,
    "find": _find,
    "du": _du,
    "export": _export,
    "import": _import,
    "history": _history,
    "semaphore": lambda trial: _lock(trial, f"--limit={trial.size}"),
}
