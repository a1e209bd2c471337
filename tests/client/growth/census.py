"""Counts what a process holds. `python census.py SOCKET serve ...` is a member that sends its counts to each connection."""

import asyncio
import gc
import json
import socket
import sys
import threading
from collections import Counter, deque

import psutil

CONTAINERS = (dict, list, set, deque)


def census():
    """Counts objects by type. The collector misses many built-in ones, so those count as entries of raftkv's objects and modules."""
    gc.unfreeze()
    gc.collect()
    objects = [each for each in gc.get_objects() if not (type(each) is asyncio.TimerHandle and each.cancelled())]
    kinds = Counter(map(type, objects))
    counts = Counter()
    for kind, number in kinds.items():
        if kind.__module__ not in ("builtins", "weakref"):
            counts[f"{kind.__module__}.{kind.__qualname__}"] += number
    own = {kind for kind in kinds if str(kind.__module__).startswith("raftkv.")}
    for each in objects:
        if type(each) in own:
            counts.update(entries(each))
    for name, module in sys.modules.copy().items():
        if name.startswith("raftkv."):
            counts.update(entries(module))
    counts["table files"] = sum(file.path.endswith(".sst") for file in psutil.Process().open_files())
    counts["descriptors"] = psutil.Process().num_fds() - counts["table files"]
    counts["threads"] = psutil.Process().num_threads()
    return counts


def entries(owner):
    kind = type(owner)
    if kind.__name__ == "RocksEngine":
        tables = sys.modules["raftkv.server.storage.engine"].Table
        return {f"rows of {table.name}": sum(1 for _ in owner.scan(table)) for table in tables}
    names = [*getattr(owner, "__dict__", ()), *getattr(kind, "__slots__", ())]
    fields = {name: getattr(owner, name, None) for name in names}
    return {f"{kind.__name__}.{name}": len(field) for name, field in fields.items() if issubclass(type(field), CONTAINERS)}


def census_of_member(path):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        with connection.makefile() as response:
            return Counter(json.load(response))


def serve(listener):
    while True:
        with listener.accept()[0] as connection:
            connection.sendall(json.dumps(census()).encode())


if __name__ == "__main__":
    from raftkv_cli.main import run

    threading.Thread(target=serve, args=[socket.create_server(sys.argv[1], family=socket.AF_UNIX)], daemon=True).start()
    sys.exit(run(sys.argv[2:]))
