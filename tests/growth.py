"""How work grows with the size of a queue or table. Work is counted in executed lines, which no other load on the machine changes."""

import sys


def executed_lines(work, *arguments):
    """Calls `work`. Compiled modules and the inside of built-in functions do not count."""
    lines = 0

    def trace(*_):
        nonlocal lines
        lines += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work(*arguments)
    finally:
        sys.settrace(before)
    return lines


def assert_linear(work, size):
    """`work(10 * size)` costs little more than ten times `work(size)`."""
    small, large = executed_lines(work, size), executed_lines(work, 10 * size)
    assert large < 15 * small, f"{small} lines for {size}, {large} for {10 * size}"
