"""How long a lease can be relied on, by the clock alone."""

from raftkv.recipes.lease_term import LeaseState, LeaseTerm, response_timeout_s


def test_lease_is_alive_at_risk_and_lost_in_thirds() -> None:
    term = LeaseTerm(sent_at=100.0, ttl=30)
    assert [term.state(now) for now in (100.0, 119.9, 120.0, 129.9, 130.0)] == [
        LeaseState.ALIVE,
        LeaseState.ALIVE,
        LeaseState.AT_RISK,
        LeaseState.AT_RISK,
        LeaseState.LOST,
    ]


def test_the_term_counts_from_the_sending_of_the_renewal_not_from_its_response() -> None:
    term = LeaseTerm(sent_at=0.0, ttl=30)
    term.renewal_sent(10.0)
    term.renewed(30)  # whenever that came
    assert term.ends_at == 40.0


def test_a_renewal_is_due_after_a_third_of_the_ttl_and_times_out_after_a_sixth() -> None:
    assert LeaseTerm(sent_at=0.0, ttl=30).renew_at == 10.0
    assert response_timeout_s(30) == 5.0


def test_a_response_after_a_failed_renewal_does_not_count() -> None:
    term = LeaseTerm(sent_at=0.0, ttl=30)
    term.renewal_sent(10.0)
    term.renewal_failed()
    term.renewed(30)
    assert term.ends_at == 30.0


def test_the_server_may_change_the_ttl() -> None:
    term = LeaseTerm(sent_at=0.0, ttl=30)
    term.renewal_sent(10.0)
    term.renewed(60)
    assert (term.ttl, term.ends_at) == (60, 70.0)


def test_state_changes_at_two_thirds_and_at_the_end() -> None:
    term = LeaseTerm(sent_at=0.0, ttl=30)
    assert [term.next_change_at(now) for now in (0.0, 19.9, 20.0, 29.0)] == [20.0, 20.0, 30.0, 30.0]


def test_the_state_has_changed_at_the_time_of_its_next_change_despite_rounding() -> None:
    for sent_at in (thousandths / 1000 for thousandths in range(1000)):
        term = LeaseTerm(sent_at=sent_at, ttl=4, suspended_s=lambda: 0.0)
        at_risk = term.next_change_at(sent_at)
        assert (term.state(at_risk), term.state(term.next_change_at(at_risk))) == (LeaseState.AT_RISK, LeaseState.LOST)
