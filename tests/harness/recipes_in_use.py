"""Real recipes of each kind, for the command line and the dashboard to show."""

from contextlib import contextmanager


@contextmanager
def recipes_in_use(client, prefix=""):
    """`servers` is both a party and an election. `mail` has an item in each state."""
    mail = client.queue(f"{prefix}mail", ttl=600, retry_delay=600)
    for priority, value in enumerate(("<b>poison</b>", "failed once", "in work", "untouched"), start=-1):
        mail.put(value, priority=priority)
    client.queue(f"{prefix}mail", ttl=600, max_attempts=1).claim().failed()
    mail.claim().failed()
    party = client.party(f"{prefix}servers", ttl=600)
    with (
        mail.take(),
        party.join("10.0.0.1:8000"),
        party.join("10.0.0.2:8000"),
        client.election(f"{prefix}servers", ttl=600).campaign("host-a"),
        client.semaphore(f"{prefix}gpus", 3, ttl=600),
        client.semaphore(f"{prefix}gpus", 3, ttl=600),
        client.read_write_lock(f"{prefix}index", ttl=600).read(),
        client.double_barrier(f"{prefix}epoch", 1, ttl=600),
    ):
        yield
