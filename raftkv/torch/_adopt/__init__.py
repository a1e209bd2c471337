"""RAFTKV_ADOPT: runs a static or c10d launch on a member of its own. docs/reference/adoption.md has the contract.

launch.py              the variable and the command's options, and the forms that are declined
handshake.py           the agents agree, at the command's port, that all adopt the launch or none does
master.py              the member on the master, and how the other agents detect the master's end
node_ranks.py          one agent and one command for each rank of a static launch
handler.py             what differs from `--rdzv-backend raftkv` while the job runs
exit_barrier.py        the success of a job whose member is down
"""
