"""The pace of renewals, under virtual time."""

import asyncio
from unittest.mock import Mock

from raftkv.recipes.lease_keeper import LeaseKeeper
from raftkv_chaos.sim.machine.loop import run


def test_renewals_of_a_lease_with_a_ttl_of_zero_have_time_for_their_response():
    attempts = []

    async def renew():
        attempts.append(None)
        assert len(attempts) < 100
        await asyncio.sleep(0.1)
        return 0

    async def main():
        owner = Mock()
        keeper = LeaseKeeper(owner, renew, sent_at=asyncio.get_running_loop().time(), ttl=0, ends_by_clock=False)
        await keeper.run()
        keeper.stop()
        assert (len(attempts), owner.on_lease_not_found.called) == (1, True)

    run(main())
