"""Simulated connections have finite buffers."""

import asyncio
from random import Random

from raftkv_chaos.sim.machine.loop import run
from raftkv_chaos.sim.machine.machine_time import MachineTime
from raftkv_chaos.sim.machine.network import SimNetwork
from raftkv_chaos.sim.machine.sockets import Host, Sockets


class End(asyncio.Protocol):
    paused = False
    data = b""

    def pause_writing(self):
        self.paused = True

    def resume_writing(self):
        self.paused = False

    def data_received(self, data):
        self.data += data


def test_a_writer_is_paused_until_the_other_end_reads():
    async def scenario():
        loop = asyncio.get_running_loop()
        sockets = Sockets(loop, SimNetwork(loop, Random(0)), Random(0), window_bytes=10)
        one, other = (Host(number, MachineTime(loop, on_step=lambda: None)) for number in (1, 2))
        writer, reader = End(), End()
        transport = sockets.establish(one, writer, other, reader)
        transport.other.pause_reading()
        transport.write(bytes(range(100)))
        await asyncio.sleep(10)
        assert (writer.paused, transport.get_write_buffer_size(), reader.data) == (True, 90, b"")
        transport.other.resume_reading()
        await asyncio.sleep(1)
        assert (writer.paused, transport.get_write_buffer_size(), reader.data) == (False, 0, bytes(range(100)))

    run(scenario())
