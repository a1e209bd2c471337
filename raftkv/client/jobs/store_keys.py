"""The key prefix of a job's stores: /raftkv/store/<job>/<round>/, with both parts quoted as in a URL."""

from urllib.parse import quote


def store_prefix(job: str, round_name: str) -> str:
    """The common prefix of the keys of one round. Agents use names that no round has for their own keys."""
    return f"/raftkv/store/{quote(job, safe='')}/{quote(round_name, safe='')}/"
