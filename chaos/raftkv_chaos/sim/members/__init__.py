"""Runs the decisions of raftkv._cluster.membership under faults that last minutes.

    world.py        hosts, names and disks, a model of Raft, and the invariants
    processes.py    `raftkv serve`, Member and the keeper: they observe, call the real `decide`, and act
    run.py          the faults and changes of one seed

Unlike the rest of the simulator it runs no real nodes, because their heartbeats would take most of the time. So it checks the
decisions, and tests/embed and tests/server/node check that real processes observe and act as these do.
"""
