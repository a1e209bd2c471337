"""RAFTKV_ADOPT: runs a static or c10d launch on a member of its own. docs/reference/adoption.md has the contract.

launch.py              the variable and the command's options, and the forms that are declined
handshake.py           the agents agree, at the command's port, that all adopt the launch or none does
master.py              the member on the master, and how the other agents detect the master's end
handler.py             what differs from `--rdzv-backend raftkv` while the job runs
stops.py               stops the workers without harming their save, with raftkv/_stops/
write_limit.py         for how long they may write a file
writers.py             how the other nodes wait for them
reaper_addresses.py    where they learn that another node writes
exit_barrier.py        the success of a job whose member is down
"""
