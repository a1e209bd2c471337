"""`describe`, `requeue`, `top`, `ls` and `put --ttl`, on the keys of real recipes."""

import json
import os
from base64 import b64decode
from collections import Counter
from itertools import product
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest

from raftkv.client import BlockingClient, Put
from raftkv_cli.commands import locks, ls
from raftkv_cli.commands.transaction import parse_operation
from raftkv_cli.inspection import workload
from raftkv_cli.main import run
from raftkv_cli.options.transaction_text import TransactionTextError
from tests.harness.raftkv import RaftkvCluster
from tests.harness.recipes_in_use import recipes_in_use
from tests.server.ui_browser.gateway import Gateway, for_url
from tests.server.ui_browser.seeds import join

STATES = {
    ("app/epoch", "double barrier"): ["inside"],
    ("app/gpus", "semaphore"): ["holds", "holds"],
    ("app/index", "read-write lock"): ["reads"],
    ("app/mail", "queue"): ["works"],
    ("app/servers", "election"): ["leads"],
    ("app/servers", "party"): ["member", "member"],
}


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with (
        RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster,
        BlockingClient(cluster.endpoints, timeout=30) as client,
        recipes_in_use(client, "app/"),
    ):
        yield client


@pytest.fixture
def raftkv(client, capsys, monkeypatch):
    monkeypatch.setattr(locks, "PAGE_KEYS", 2)

    def raftkv(*arguments, code=0):
        assert run(["--endpoints", client.endpoints[0], *arguments]) == code, capsys.readouterr()
        printed = capsys.readouterr()
        return json.loads(printed.out) if "-wjson" in arguments else printed.out + printed.err

    return raftkv


@pytest.mark.slow
def test_command_line_shows_each_recipe_as_what_it_is(raftkv):
    listed = [(row["name"], row["kind"]) for row in raftkv("locks", "app/", "-wjson")]
    assert listed == list(STATES)
    described = [one for name, _ in listed for one in raftkv("describe", name, "-wjson")]
    assert {(one["name"], one["kind"]): [each["state"] for each in one["clients"]] for one in described} == STATES


def test_dashboard_shows_the_same(client):
    def query(view, **parameters):
        with build_opener(ProxyHandler({})).open(f"http://{client.endpoints[0]}/ui/api/{view}?{urlencode(parameters)}") as page:
            return json.load(page)[view]

    shown = {}
    for row in query("locks", find="app/"):
        entries = query("lock", name=for_url(b64decode(row["name"])), family=row["family"])["entries"]
        shown[b64decode(row["title"]).decode()[:-1], row["kind"]] = [each["state"] for each in entries]
    assert shown == STATES


def test_queue_shows_items_claimants_and_dead_letters(raftkv):
    (mail,) = raftkv("describe", "app/mail", "-wjson")
    assert [(item["value"], item["state"], item["priority"], item["attempts"]) for item in mail["queue"]] == [
        ("failed once", "retry later", 0, 1),
        ("in work", "claimed", 1, 1),
        ("untouched", "ready", 2, 0),
        ("<b>poison</b>", "dead", -1, 1),
    ]
    assert mail["clients"][0]["value"] == mail["queue"][1]["id"]
    while f"pid {os.getpid()}" not in (text := raftkv("describe", "app/mail", "--limit=1")):  # reported in the background
        pass
    assert "2 more" in text


def test_status_shows_a_semaphore_and_points_to_other_kinds(raftkv):
    assert [row["state"] for row in raftkv("lock", "app/gpus", "--status", "-wjson")] == ["holds", "holds"]
    assert raftkv("lock", "app/mail", "--status", "-wjson") == []
    assert "is a queue" in raftkv("lock", "app/mail", "--status")


def test_lock_may_be_named_like_a_part_of_another_recipe(client, raftkv):
    for name in ("db/write", "db/line", "db/in"):
        with client.lock(name):
            assert raftkv("describe", name).startswith(f"lock {name} (holding: 1")


def test_hand_over_does_not_guess_the_holder(raftkv):
    assert "several holders" in raftkv("hand-over", "app/gpus", code=1)
    assert "no holder with token 1" in raftkv("hand-over", "app/servers", "--token=1", code=1)
    assert "is a queue" in raftkv("hand-over", "app/mail", code=1)


def test_a_holder_that_outlasts_a_hand_over_is_shown_with_its_work(client, raftkv):
    waits = "is stopping, and waits for working() in thread MainThread"
    leadership = client.election("slow").campaign("a").acquire()
    assert "stopping" not in raftkv("describe", "slow")
    with leadership.working():
        errors = (raftkv("hand-over", "slow", "--without-successor", "--timeout=500ms", code=1) for _ in range(60))
        assert any(waits in error for error in errors)
        shown = raftkv("describe", "slow")
        assert waits in shown
        assert "leads" not in shown
        (holder,) = raftkv("describe", "slow", "-wjson")[0]["clients"]
        assert (holder["state"], holder["stopping_for"]) == ("leads", "working() in thread MainThread")
    leadership.resign()


def test_dead_letters_are_put_back_by_id_or_all(client, raftkv):
    queue = client.queue("letters", max_attempts=1)
    for value in "abc":
        queue.put(value)
        queue.claim().failed()
    second = raftkv("describe", "letters", "-wjson")[0]["queue"][1]["id"]
    raftkv("requeue", "letters", code=2)
    assert "no dead letter typo" in raftkv("requeue", "letters", second, "typo", code=1)
    assert raftkv("requeue", "letters", second) == "1\n"
    assert queue.get(0) == b"b"
    assert raftkv("requeue", "letters", "--all") == "2\n"
    assert [queue.get(0), queue.get(0)] == [b"a", b"c"]


def test_top_shows_leaders_and_jobs_and_admits_a_partial_search(client, raftkv, monkeypatch):
    join(Gateway(client.endpoints[0]), "mnist", "gpu-0")
    rows = [line.split()[:2] for line in raftkv("top", "--interval=1ms").splitlines()]
    assert ["app/servers", "host-a"] in rows
    assert ["mnist", "gathering"] in rows
    monkeypatch.setattr(workload, "MAX_KEYS", 3)
    assert "may be more elections" in raftkv("top", "--interval=1ms")
    assert "host-a" in raftkv("top", "--interval=1ms", "--prefix=app/servers")


@pytest.mark.parametrize("page_keys", [1, 5, 1000])
def test_ls_counts_one_level_wherever_its_pages_end(client, raftkv, monkeypatch, page_keys):
    monkeypatch.setattr(ls, "PAGE_KEYS", page_keys)
    names = ["".join(letters) for length in range(4) for letters in product("./0", repeat=length)]
    client.txn([], [Put("trees", ""), *(Put(f"tree/{name}", "") for name in names)])
    expected = Counter("tree/" + "".join(name.partition("/")[:2]) for name in names)
    for prefix in ("tree", "tree/"):
        assert [(row["name"], row["keys"]) for row in raftkv("ls", prefix, "-wjson")] == sorted(expected.items())
    assert raftkv("ls", "tr") == "NAME   KEYS\ntree/  40\ntrees  1\n"
    assert {"name": "tree/", "keys": 40} in raftkv("ls", "-wjson")


def test_put_with_a_ttl_grants_a_lease(client, raftkv):
    assert raftkv("put", "flag", "on", "--ttl=10m") == "OK\n"
    assert "granted with TTL(600s)" in raftkv("lease", "timetolive", f"{client.get('flag').lease:x}")
    assert "cannot be combined" in raftkv("put", "flag", "on", "--ttl=5", "--lease=7", code=2)
    with pytest.raises(TransactionTextError, match="--ttl is not supported"):
        parse_operation([b"put", b"flag", b"on", b"--ttl=5"])


def test_requeue_rejects_a_name_that_is_no_queue(client, raftkv):
    assert "no items and no workers" in raftkv("requeue", "app/mial", "--all", code=1)
    assert "not a queue" in raftkv("requeue", "app/gpus", "--all", code=1)
    client.queue("sound").put("a")
    assert raftkv("requeue", "sound", "--all") == "0\n"


def test_ls_shows_a_key_that_is_named_like_its_folder(client, raftkv):
    client.txn([], [Put("n", ""), Put("n/a", ""), Put("n.", "")])
    assert [row["name"] for row in raftkv("ls", "n", "-wjson")] == ["n", "n/a"]
    assert [row["name"] for row in raftkv("ls", "n/", "-wjson")] == ["n/a"]
