"""The length of test campaigns: `make test` runs the short form of each, `make test-all` the full one."""

import os

FULL = os.environ.get("RAFTKV_CAMPAIGNS") == "full"


def campaign(short, full):
    """The length of a campaign, such as its number of kills, seeds, requests or examples."""
    return full if FULL else short


def seeds(short, full=None):
    """The seeds of a generator. `RAFTKV_SEEDS=A..B` replaces them by those from A to B-1."""
    if chosen := os.environ.get("RAFTKV_SEEDS"):
        first, _, end = chosen.partition("..")
        return range(int(first), int(end or int(first) + 1))
    return campaign(short, full or short)
