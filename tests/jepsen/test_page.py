"""The position at which the page of a verdict opens, and its lanes."""

import re

from raftkv_jepsen import page
from raftkv_jepsen.checkers import check_watches
from raftkv_jepsen.history import LEADER, Event, freeze, pair
from raftkv_jepsen.replay import Replay
from raftkv_jepsen.verdict import Finding, judged


def writes(count):
    events = [Event("receive", "cluster", LEADER, freeze({"member": 3, "term": 7}), time=0.0)]
    for number in range(count):
        events += [Event("invoke", 1, "write", number, time=float(number)), Event("ok", 1, "write", time=number + 0.5)]
    return pair(events)


def test_a_long_history_is_drawn_around_the_failing_operation_with_the_leader_of_long_ago():
    history = writes(2 * page.MAX_DRAWN)
    text = page.render("", history, judged([Finding("lost", "", (history.operations[-5],))], {}))
    assert re.findall(r'class="focus"><title>process 1: write (\d+)', text) == [str(2 * page.MAX_DRAWN - 5)]
    assert "member 3, term 7" in text
    assert "scrollTo" in text


def test_a_failure_without_an_operation_is_marked_at_its_time():
    text = page.render("", writes(9), judged([Finding("two leaders", "")], {}), at_s=4.7)
    assert re.search(r'id="failure" x1="(\d+)"', text)[1] == re.search(r'write 5 .*?x="(\d+)"', text)[1]


def test_the_page_of_a_watch_opens_at_the_wrong_message():
    messages = [
        {"kind": "create", "watch": "w", "key": "a"},
        {"kind": "created", "watch": "w", "watch_id": 1, "revision": 1},
        {"kind": "events", "watch_id": 1, "revision": 2, "events": [["put", "a", "invented", 2, 2, 1, 0, None]]},
        {"kind": "progress", "watch_id": 1, "revision": 2},
    ]
    history = pair(Event("receive", "stream", "watch", freeze(message)) for message in messages)
    text = page.render("", history, check_watches(history.events, Replay([])))
    assert re.search(r'class="focus"><title>[^<]*invented', text)


def test_the_guilty_operation_has_its_whole_label_although_its_bar_is_short():
    history = writes(3)
    text = page.render("", history, judged([Finding("lost", "", (history.operations[1],))], {}))
    assert re.findall(r'class="guilty"[^>]*>([^<]*)', text) == ["write 1"]
