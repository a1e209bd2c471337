from raftkv.client.transport.ping import MIN_PING_INTERVAL_S, Http2Ping, PingAction


def keepalive() -> Http2Ping:
    return Http2Ping(now=100.0, after=1.0, timeout=2.0)


def test_server_is_pinged_after_silence() -> None:
    watched = keepalive()
    assert watched.next_action(100.4) == (PingAction.WAIT, 101.0 - 100.4)
    assert watched.next_action(101.0) == (PingAction.PING, 2.0)


def test_active_server_is_not_pinged() -> None:
    watched = keepalive()
    watched.on_data(100.9)
    assert watched.next_action(101.0)[0] is PingAction.WAIT


def test_server_without_data_after_a_ping_is_dead() -> None:
    watched = keepalive()
    watched.next_action(101.0)
    assert watched.next_action(102.5) == (PingAction.WAIT, 0.5)
    assert watched.next_action(103.0) == (PingAction.DEAD, 0.0)


def test_any_data_counts_as_the_response_to_a_ping() -> None:
    watched = keepalive()
    watched.next_action(101.0)
    watched.on_data(101.5)
    assert watched.next_action(103.0)[0] is PingAction.WAIT


def test_pings_respect_the_minimum_interval_of_servers() -> None:
    watched = keepalive()
    watched.next_action(101.0)
    watched.on_data(101.1)
    assert watched.next_action(102.5) == (PingAction.WAIT, 101.0 + MIN_PING_INTERVAL_S - 102.5)
    assert watched.next_action(101.0 + MIN_PING_INTERVAL_S)[0] is PingAction.PING
