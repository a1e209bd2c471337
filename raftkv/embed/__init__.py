"""Members that a program or a training job starts itself. The guide is docs/training/embedded.md.

    process.py            the command line of a member, and a server process that ends with its owner
    member.py             Member: such a process with persistent data, which is restarted if it dies
    reconciler.py         makes the members of the cluster follow the arguments of a Member
    secret.py             certificates that follow from a shared secret

The members inside a training job:

    job.py                what a node of the job does: it starts keepers, and takes part in the run
    keeper.py             a process that keeps a Member for as long as any node needs it
    census.py             which members respond, and how many more the job may lose
    key_folder.py         a folder for a node's private key, which ends with the node
    run.py                the keys by which nodes and keepers agree on the start and the end of a run
    checkpoint_list.py    the file that carries the job's checkpoints from one run to the next
    settings.py           the options
    user_secret.py        the file with the default secret

A member is always a process of its own, so nothing here imports the server.
"""

from raftkv.embed.member import Member
from raftkv.errors import ProcessEndedError

__all__ = ["Member", "ProcessEndedError"]
