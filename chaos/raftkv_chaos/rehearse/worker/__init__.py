"""The part of a rehearsal that runs in the user's processes.

forks.py        the process from which agents and workers are forked
__main__.py     a worker: installs the following parts, and runs the program
guard.py        keeps the program away from the user's checkpoints
probe.py        measures each update of an optimizer
recorder.py     numbers the steps, writes the events, and waits for the faults
patches.py      intercepts the calls of libraries
"""
