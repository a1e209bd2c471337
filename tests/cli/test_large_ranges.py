"""`raftkv get` reads a range in pages, and prints what a single response would have shown."""

import subprocess
import tempfile
from dataclasses import replace
from functools import partialmethod
from random import Random

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.client.request import Put
from raftkv.errors import DeadlineExceededError, FutureRevisionError
from raftkv_chaos.rigs.etcd import ETCDCTL, EtcdCluster
from raftkv_cli.formats import OutputStyle, render
from raftkv_cli.main import run
from raftkv_cli.transfer import pages
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

KEYS = 1200
"""Three pages."""
LIMIT_BYTES = 20_000
QUERIES = {
    "": {},
    "--limit 32": {"limit": 32},
    "--limit 100": {"limit": 100},
    f"--limit {KEYS}": {"limit": KEYS},
    "--order DESCEND": {"order": "descend"},
    "--order DESCEND --sort-by KEY --limit 40": {"order": "descend", "limit": 40},
    "--sort-by VALUE --order ASCEND --limit 50": {"sort_by": "value", "limit": 50},
    "--keys-only --consistency s": {"keys_only": True},
    "--rev 5": {"revision": 5},
    "--rev 1": {"revision": 1},
    "--min-mod-rev 4 --max-create-rev 9": {"min_mod_revision": 4, "max_create_revision": 9},
    "--count-only": {"count_only": True},
}


@pytest.fixture(scope="module", params=[RaftkvCluster, pytest.param(EtcdCluster, marks=pytest.mark.slow)])
def client(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("cluster")) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        random = Random(1)
        for _ in range(KEYS // 100):
            client.txn([], [Put(b"k/" + random.randbytes(8), random.randbytes(random.randrange(3) * 40)) for _ in range(100)])
        client.put(b"k/\xff", lease=client.lease_grant(3600).ID)
        yield client


@pytest.fixture
def get(client, capsysbinary):
    def get(*options, code=0):
        assert run(["--endpoints", client.endpoints[0], "get", "k/", "--prefix", *options]) == code
        return capsysbinary.readouterr().out

    return get


def before_later_pages(monkeypatch, action):
    call = Client.call

    async def calling(self, method, request, **options):
        if getattr(request, "range_end", b"") and request.key != b"k/":
            await action(self, request)
        return await call(self, method, request, **options)

    monkeypatch.setattr(Client, "call", calling)


@pytest.mark.parametrize("query", QUERIES)
def test_the_output_is_that_of_one_response(client, get, query):
    whole = client.range("k/", prefix=True, **QUERIES[query])
    for write_out in ("simple", "json", "fields", "protobuf"):
        assert get(*query.split(), "-w", write_out) == render(write_out, whole, OutputStyle(count_only="count" in query))


@pytest.mark.slow
@pytest.mark.parametrize("options", ["--hex", "-w json --limit 1100", "-w protobuf --order DESCEND", "--print-value-only"])
def test_the_output_is_that_of_etcdctl(client, get, options):
    command = [ETCDCTL, "--endpoints", client.endpoints[0], "get", "k/", "--prefix", *options.split()]
    assert get(*options.split()) == subprocess.run(command, capture_output=True, check=True).stdout


def test_writes_between_pages_are_not_printed(client, get, monkeypatch):
    client.put(b"k/\xff\xff", "old")
    before = get("-w", "json")
    before_later_pages(monkeypatch, lambda other, _: other.put(b"k/\xff\xff", "new"))
    assert get("-w", "json") == before


def test_a_compaction_before_every_page_fails_only_a_read_of_that_revision(client, get, monkeypatch):
    async def compact(other, _):
        await other.compact((await other.put("other")).header.revision)

    before = get()
    before_later_pages(monkeypatch, compact)
    assert get() == before
    assert get("--rev", str(client.put("other").header.revision), code=1) == b""


@pytest.mark.parametrize("error", [FutureRevisionError, DeadlineExceededError])
def test_a_member_that_lags_or_a_slow_page_fails_no_read(get, monkeypatch, error):
    errors = [error()]

    async def fail_once(*_):
        if errors:
            raise errors.pop()

    before = get()
    before_later_pages(monkeypatch, fail_once)
    assert get("--consistency", "s") == before


def test_pages_stay_small_on_a_slow_link(get, monkeypatch):
    timeouts = []

    async def slow_link(_, request):
        if request.limit > 100:
            timeouts.append(request.limit)
            raise DeadlineExceededError

    before = get()
    monkeypatch.setattr(pages, "LARGE_PAGES", replace(pages.LARGE_PAGES, bytes=LIMIT_BYTES))
    before_later_pages(monkeypatch, slow_link)
    assert get() == before
    assert len(timeouts) == 1


def test_a_slow_reader_gets_everything_after_a_compaction(client, get):
    before = get("--hex")
    with CommandLine(RAFTKV, client.endpoints, "get", "k/", "--prefix", "--hex") as command:
        command.read_until(b"\n")  # the rest fills the pipe
        client.compact(client.put("other").header.revision)
        assert command.end() == (0, before, b"")


def test_a_quota_of_one_request_a_second_fails_no_read(raftkv_node):
    endpoint = raftkv_node.endpoints[0]
    with BlockingClient(endpoint) as client:
        client.txn([], [Put(f"k/{number}") for number in range(40)])
    assert run_raftkv("--endpoints", endpoint, "quota", "set", "k/", "--requests-per-second", "1").returncode == 0
    assert run_raftkv("--endpoints", endpoint, "get", "k/", "--prefix").stdout.count(b"k/") == 40


def test_the_quota_of_a_tenant_fails_no_read_of_a_wider_range(raftkv_node):
    endpoint = raftkv_node.endpoints[0]
    with BlockingClient(endpoint) as client:
        client.txn([], [Put(f"k/tenant/{number}") for number in range(40)])
        client.quota_set("k/tenant/", requests_per_second=0)
    assert run_raftkv("--endpoints", endpoint, "get", "k/", "--prefix").stdout.count(b"k/") == 40
    assert run_raftkv("--endpoints", endpoint, "get", "k/tenant/", "--prefix").returncode == 1


def test_responses_above_the_default_limit_of_a_client_are_printed(client, get, capsysbinary, monkeypatch):
    queries = [[], ["--sort-by", "VALUE"]]
    before = [get(*query) for query in queries]
    monkeypatch.setattr(Client, "__init__", partialmethod(Client.__init__, max_message_bytes=LIMIT_BYTES))
    monkeypatch.setattr("raftkv.client.client.MAX_MESSAGE_BYTES", LIMIT_BYTES)
    assert [get(*query) for query in queries] == before

    client.put("large", bytes(LIMIT_BYTES))
    assert run(["--endpoints", client.endpoints[0], "del", "large", "--prev-kv"]) == 0
    assert capsysbinary.readouterr().out == b"1\nlarge\n%b\n" % bytes(LIMIT_BYTES)


def test_only_a_large_range_needs_a_temporary_file(get, monkeypatch, tmp_path):
    before = get()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    assert get() == before
    monkeypatch.setattr("raftkv_cli.range_spool.MEMORY_BYTES", LIMIT_BYTES)
    assert get(code=1) == b""
    (tmp_path / "temporary").mkdir()
    assert get() == before
    assert not list((tmp_path / "temporary").iterdir())
