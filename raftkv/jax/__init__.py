"""JAX integration: needs `raftkv[jax]`. The guide is docs/training/jax.md.

    import jax
    import raftkv.jax  # registers "raftkv" with JAX

    jax.distributed.initialize(cluster_detection_method="raftkv")

The coordinator's address, the number of processes and this process's id come from a round of the job that RAFTKV_JOB names.

    node       this process as a node of the job: its round, barriers, checkpoints, notices of preemption
    succeed    reports success before the process ends
    fail       reports a failure; the other processes start the next round
"""

from raftkv.jax.cluster import RaftkvCluster
from raftkv.jax.process import fail, node, succeed

__all__ = ["RaftkvCluster", "fail", "node", "succeed"]
