"""The parts of an adopted launch's stop that run without torch. raftkv/torch/_adopt/ has the others.

open_files.py    waits while workers write a file
reaper.py        stops the workers of a killed agent before the next workers start
"""
