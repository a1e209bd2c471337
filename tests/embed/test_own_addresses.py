"""Which endpoints a host takes for its own."""

import shutil
import subprocess
import sys

import pytest

from tests.harness.namespaces import needs_namespaces


@needs_namespaces
@pytest.mark.exhaustive
@pytest.mark.skipif(not shutil.which("ip"), reason="needs iproute2")
@pytest.mark.parametrize("nonlocal_bind", [0, 1])
def test_secondary_address_is_one_of_this_host_and_that_of_a_neighbour_is_not(nonlocal_bind):
    script = f"""
        ip link set lo up; ip link add eth0 type veth peer name eth1; ip link set eth0 up; ip link set eth1 up
        ip address add 10.0.0.1/24 dev eth0; ip address add 10.0.0.2/24 dev eth0
        echo {nonlocal_bind} > /proc/sys/net/ipv4/ip_nonlocal_bind
        {sys.executable} -c "from raftkv.embed.job import is_this_host; print(*(is_this_host('10.0.0.' + n) for n in '123'))"
    """
    command = ["unshare", "--user", "--map-root-user", "--net", "sh", "-ec", script]
    assert subprocess.check_output(command, text=True) == "True True False\n"
