"""The parts of an adopted launch's stop that run without torch. raftkv/torch/_adopt/ has the others.

open_files.py       whether workers write a file
shared_writes.py    whether those of other nodes do
reaper.py           stops the workers of a killed agent before the next workers start
"""
