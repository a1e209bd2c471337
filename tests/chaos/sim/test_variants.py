"""Seeds with leader priorities, a falling bandwidth, and several plain renewals of a bound lease."""

from random import Random
from types import SimpleNamespace

import pytest

from raftkv_chaos.faults import PacketFaults
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine.network import SimNetwork
from raftkv_chaos.sim.run import OK, run_seed


def test_a_seed_transfers_leadership_by_priority():
    result = run_seed(10900017, workload="swarm", keep=True)
    assert result.verdict == OK, str(result)
    assert "higher priority" in result.node_logs


def test_seeds_draw_falling_bandwidths_and_several_plain_renewals():
    setups = [draw_setup(seed) for seed in range(100)]
    assert any(getattr(fault, "bytes_per_s", 0) for setup in setups for fault in setup.schedule.faults)
    assert any(setup.traffic.bound_leaseholders and setup.traffic.plain_renewals > 1 for setup in setups)


def test_messages_queue_on_a_thin_link():
    network = SimNetwork(SimpleNamespace(time=lambda: 0.0), Random(0))
    network.start_packet_faults(frozenset({(1, 2)}), PacketFaults(at_s=0, bytes_per_s=1000))
    assert [network.transmit(link, 100) for link in ((1, 2), (1, 2), (2, 1))] == pytest.approx([0.1, 0.2, 0])
