r"""Keys with no other key between them. Only these show a comparison of ranges that is off by one key.

The key after `k` is `k\0`. So the ranges [k, k\0) and [k\0, k\0\0) touch, while [k, k\0) and [k\0\0, k1) leave a gap of one key.
"""

from random import Random

RUN_LENGTH = 4


def numbered_key(prefix: str, number: int) -> str:
    """Keys are in the order of their numbers, in runs of RUN_LENGTH neighbours."""
    run, place = divmod(number, RUN_LENGTH)
    return f"{prefix}{run}" + "\0" * place


def draw_range(rng: Random, prefix: str, count: int) -> tuple[str, str]:
    """Returns `key` and `range_end` for some of the first `count` keys. A single key comes in both of its forms."""
    first = rng.randrange(count)
    length = rng.choice((0, 0, 1, 2, 3))
    range_end = numbered_key(prefix, min(first + length, count)) if length else ""
    return numbered_key(prefix, first), range_end


def is_in_range(key: str, first: str, range_end: str) -> bool:
    """For a range of `draw_range`."""
    return key == first or first < key < range_end
