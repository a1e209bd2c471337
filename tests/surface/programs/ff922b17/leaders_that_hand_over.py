"""A hand-over waits for a loop that polls, and a function that returns early because of it runs again."""

import subprocess
import sys
import time

from raftkv.client import BlockingClient


def hand_over(name, timeout):
    command = [sys.executable, "-P", "-c", "from raftkv_cli.main import main; raise SystemExit(main())"]
    return subprocess.Popen([*command, "hand-over", name, "--without-successor", "--timeout", timeout])


client = BlockingClient(timeout=30)

with client.elector("polled") as elector:
    while not elector.is_leader:
        time.sleep(0.05)
    leadership = elector.leadership
    operator = hand_over("polled", "60s")
    assert leadership.lost.wait(60)
    time.sleep(0.3)  # the rest of a piece of work
    assert client.verify(leadership.token)
    assert not elector.is_leader
    assert operator.wait() == 0

terms = []


@client.leader_only("function")
def serve(leadership):
    terms.append(leadership)
    if len(terms) > 1:
        return "finished"
    impatient = hand_over("function", "500ms")
    assert leadership.ended.wait(60)
    assert impatient.wait() == 1
    return "interrupted"


assert serve() == "finished"
