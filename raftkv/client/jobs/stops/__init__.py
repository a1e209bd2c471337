"""The parts of a stop of workers that run without torch. raftkv/torch/_launch/stops.py has the rule.

open_files.py    whether workers write a file
waits.py         whether they only wait for other ranks
keys.py          the same for the other nodes
reaper.py        stops the workers of a killed agent before the next workers start
"""
