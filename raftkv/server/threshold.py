"""Marks the constants at which the server slices, batches or caches its work.

    SLICE_ROWS: Threshold = 500

Only large states reach such a constant, so the simulator draws its value from the seed. The server must be correct with every value from 1
on, and must read the constant each time it needs it. Limits that reject requests are not thresholds. The compiled build inlines other
constants, and leaves thresholds as variables of their modules.
"""

type Threshold = int
