"""Tables on a terminal of 80 columns."""

from rich.console import Console

from raftkv.pb import rpc
from raftkv_cli.commands.top import CounterRates, overview
from raftkv_cli.formats import EndpointStatus, OutputStyle, StatusList, render
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.scrape import Scrape

STATUS = rpc.StatusResponse(
    storageVersion="3.6.0", dbSize=10**9, raftTerm=4321, raftIndex=1234567890, raftAppliedIndex=1234567890
)


def test_status_keeps_what_a_recovery_needs():
    statuses = StatusList([EndpointStatus("https://a.example.org:2379", STATUS)])
    text = render("table", statuses, OutputStyle(width=80)).decode()
    assert max(map(len, text.splitlines())) <= 80
    assert all(part in text for part in ("IS LEADER", " 4321 ", " 1234567890 ", "of 16 columns"))
    assert b"DOWNGRADE ENABLED" in render("table", statuses, OutputStyle())


def test_top_cuts_no_cell(capsys):
    member = MemberFacts(name="raftkv-0", status=STATUS, metrics=Scrape({}))
    Console(width=80).print(overview(CounterRates(ClusterFacts(members=[member])), 80))
    text = capsys.readouterr().out
    assert "\N{HORIZONTAL ELLIPSIS}" not in text
    assert all(part in text for part in ("raftkv-0", "follower", "writes/s", "1.0 GB"))
