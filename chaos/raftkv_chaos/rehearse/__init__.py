"""`raftkv-chaos rehearse`: runs the first steps of a user's training under faults. The guide is docs/training/rehearse.md.

command.py      the options, the progress and the table
rehearsal.py    which runs a fault needs, and its verdict
compare.py      the first difference between two runs
run.py          one run: a job with real torchrun agents, and its fault
testbed.py      what runs share: a cluster, a folder, and the process from which agents and workers are forked
mirror.py       a run's private view of the user's files
trace.py        what the command and the workers write for each other
worker/         runs in the user's processes. Only this part imports torch
"""
