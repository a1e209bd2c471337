"""The callback sends heartbeats, and a loop works while `is_leader`. A planned end waits for the current job of that loop."""

import queue
import subprocess
import sys
import threading
import time

from raftkv.client import BlockingClient, HealthCheck

RAFTKV = [sys.executable, "-P", "-c", "from raftkv_cli.main import main; raise SystemExit(main())"]
client = BlockingClient(timeout=30)
terms = queue.Queue()
sick = threading.Event()


def send_heartbeats(leadership):
    terms.put(leadership)
    while not leadership.ended.wait(0.1):
        client.put("heartbeat", "")


def hand_over(elector):
    subprocess.run([*RAFTKV, "hand-over", elector.name, "--without-successor", "--timeout", "60s"], check=True)


def end_during_a_job(name, end, **options):
    with client.elector(name, ttl=30, on_started_leading=send_heartbeats, **options) as elector:
        leadership = terms.get(timeout=60)
        assert elector.is_leader
        ending = threading.Thread(target=end, args=[elector])
        ending.start()
        assert leadership.ended.wait(60)
        time.sleep(0.5)  # the rest of the job
        assert client.verify(leadership.token), name
        assert not elector.is_leader
        ending.join()
    assert not client.verify(leadership.token)


check = HealthCheck(lambda: not sick.is_set(), interval=0.5)
end_during_a_job("stop", lambda elector: elector.stop(), healthy=check)
end_during_a_job("health", lambda _: sick.set(), healthy=check)
end_during_a_job("request", hand_over)
