"""Reads how many collectives a worker has begun in each process group. It runs inside the worker, under the rules of `sitecustomize`.

    source                            is read                            because
    a group's sequence number         in each reading                    it is a plain integer. gloo's also counts send and recv
    gloo's flight recorder            on request, if all groups are gloo it counts only collectives, and shows whether the last is open
    NCCL's flight recorder            never                              it queries CUDA events, which can block in a hang

All of these are private to torch. Nothing is read before the first group exists, because that would fix the size of the recorder.
No group is kept, because its connections close only with its last reference.

A reading is the `repr` of a dictionary with the fields of WorkerReading (proto/raftkv/rendezvous.proto), and `stack`, a hash of all calls.
"""
# ruff: noqa: SLF001 (see above)

import sys
from _io import FileIO

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import CodeType
    from typing import Any

    from raftkv.training.observer.frames import Calls

NEW_GROUP = "new_group"
MAX_GROUPS = 32
MAX_TEXT = 120
MAX_CODES = 10_000
SAME_SIZES = ("all_reduce", "broadcast", "reduce", "all_gather")
"""The operations to which all members pass tensors of the same sizes."""
MESSAGES = frozenset(
    ("isend", "irecv", "batch_isend_irecv", "send_object_list", "recv_object_list", "recv_forward", "recv_backward")
)
WAITS = frozenset(("wait", "wait_tensor", "is_completed"))
"""The calls that wait for an asynchronous collective. They have no frames of their own."""


class Collectives:
    """For one worker. Only one thread at a time may use it."""

    def __init__(self, is_library: "Callable[[str], bool]", activities: "Any") -> None:
        """`activities`: that module of this folder."""
        self._is_library = is_library
        self._activities = activities
        self._uses_messages = False
        """Whether the code of a frame has ever named a call that sends or receives."""
        self._checked: set[tuple[str, int, str]] = set()
        self._sizes: dict[str, int] = {}
        """Of the last groups, by name."""
        self._on_device = False

    def read(self, calls: "Calls", *, recorder: bool) -> "dict[str, Any]":
        """`calls`: those of the main thread."""
        code = calls[0][0] if calls else None
        in_torch = code is not None and code.co_filename.endswith("distributed_c10d.py") and "destroy" not in code.co_name
        reading = {"place": self._place(calls), "blocked": in_torch, "may_send": self._uses_messages}
        reading["stack"] = hash(tuple((each.co_name, line) for each, line in calls))
        if found := self._activities.activities(calls, self._is_library):
            reading["activity"] = "MESSAGE" if "MESSAGE" in found else found[0]
            reading["on_host"] = not self._activities.ON_HOST.isdisjoint(found)
            reading["blocked"] = in_torch or "MESSAGE" in found
        else:
            reading["may_wait"] = self._may_wait(calls)
        reading["initializing"] = any(_is_initialization(each) for each, _ in calls)
        c10d = sys.modules.get("torch.distributed.distributed_c10d")
        if not hasattr(c10d, "_default_pg_init_method"):  # it is still being imported
            return reading
        groups = self._groups(c10d)
        had_groups = self._sizes or c10d._default_pg_init_method  # type: ignore[union-attr]
        if recorder and not self._on_device and had_groups:
            self._add_records(reading, groups)
        world = c10d._world  # type: ignore[union-attr]
        if had_groups and not world.pg_names:
            reading["state"] = "DESTROYED"
        if "0" in groups and world.group_count and all(name.isdecimal() for name in list(world.pg_names.values())):
            # All ranks must call `new_group`, so it is a collective, too. Names are hashes if only the members call it.
            groups[NEW_GROUP] = {"name": NEW_GROUP, "size": groups["0"]["size"], "sequence": world.group_count}
        return {**reading, "groups": list(groups.values()), "on_device": self._on_device}

    def sample(self, calls: "Calls") -> "list[str]":
        """The place, the activity, and a text that is empty unless the call may wait for other ranks. It calls nothing of torch."""
        found = self._activities.activities(calls, self._is_library)
        waits = any(each in code.co_filename for code, _ in calls[:1] for each in self._activities.WAITING_FILES)
        if waits and "/autograd/" in calls[0][0].co_filename:
            waits = not _is_main_thread_runnable()
        return [self._place(calls, self._activities.TRAINING_LOOPS), found[0] if found else "OTHER", "waits" if waits else ""]

    def _may_wait(self, calls: "Calls") -> bool:
        """For a collective of gloo. Those of DTensor wait in an operator. NCCL's shutdown may wait for a rank that only uploads."""
        code = next((each for each, _ in calls if not each.co_filename.endswith("/torch/_ops.py")), None)
        if code is None or code.co_name == "destroy_process_group":
            return False
        in_waiting_file = any(each in code.co_filename for each in self._activities.WAITING_FILES)
        return in_waiting_file or not WAITS.isdisjoint(code.co_names)

    def _groups(self, c10d: "Any") -> "dict[str, dict[str, Any]]":
        groups: dict[str, dict[str, Any]] = {}
        for group, name in list(c10d._world.pg_names.items()):
            try:
                size, sequence = group.size(), group._get_sequence_number_for_group()
            except RuntimeError:  # a backend without numbers
                continue
            is_gloo = group._get_backend_name() == "gloo"
            self._on_device |= not is_gloo
            if size > 1 and len(groups) < MAX_GROUPS:
                counts_sends = is_gloo and self._uses_messages
                groups[name] = {"name": str(name), "size": size, "sequence": sequence, "counts_sends": counts_sends}
                groups[name]["gloo"] = is_gloo
                if ranks := c10d._world.pg_group_ranks.get(group):  # an older `split_group` gives all its groups one name
                    groups[name]["lowest_rank"] = min(ranks)
        if groups:
            self._sizes = {name: each["size"] for name, each in groups.items()}
        return groups

    def _add_records(self, reading: "dict[str, Any]", groups: "dict[str, dict[str, Any]]") -> None:
        """The recorder outlives the groups. In torch 2.10 it is off by default."""
        dump = getattr(sys.modules["torch"]._C._distributed_c10d, "_dump_fr_trace", None)
        entries = [] if dump is None else sys.modules["pickle"].loads(dump(True, False, False)).get("entries")
        if not entries:
            return
        last = {each["process_group"][0]: each for each in entries if not each["is_p2p"]}
        if not groups:
            for name in self._sizes or list(last)[:MAX_GROUPS]:
                if name in last:
                    groups[name] = {"name": str(name), "size": self._sizes.get(name, 0), "sequence": _sequence(last[name])}
        may_send = False
        for name, group in groups.items():
            entry = last.get(name)
            if entry is not None and _sequence(entry) <= group["sequence"]:  # otherwise it is of an earlier group of this name
                group["collectives"], group["operation"] = entry["collective_seq_id"], _operation(entry)
                group["repeats"] = _repeats(entry, entries)
                reading["blocked"] |= not entry["retired"]
                may_send |= group["sequence"] > _sequence(entry)
            elif not group["sequence"] or entries[0]["record_id"] == 0:
                group["collectives"] = 0
                may_send |= group["sequence"] > 0
            else:  # newer entries have replaced those of this group
                may_send |= self._uses_messages
            if "collectives" in group:
                group["counts_sends"] = group["sequence"] != group["collectives"]
        reading["may_send"] = may_send

    def _place(self, calls: "Calls", loops: "tuple[str, ...]" = ()) -> str:
        """The innermost call outside of libraries or in a file of `loops`, or else the innermost one."""
        own = innermost = ""
        for code, line in calls:
            is_own = not self._is_library(code.co_filename) and not code.co_filename.startswith("<")
            place = f"{code.co_filename.rpartition('/')[2]}:{line} in {code.co_name}"
            innermost = innermost or place
            if not own and (is_own or any(each in code.co_filename for each in loops)):
                own = place
            key = (code.co_filename, code.co_firstlineno, code.co_name)
            if key not in self._checked and len(self._checked) < MAX_CODES:
                self._checked.add(key)
                self._uses_messages |= _names_messages(code, nested=is_own)
        return (own or innermost)[-MAX_TEXT:].encode(errors="replace").decode()


def _is_initialization(code: "CodeType") -> bool:
    return code.co_name == "init_process_group" and code.co_filename.endswith("distributed_c10d.py")


def _is_main_thread_runnable() -> bool:
    """The backward pass computes and waits in one call. A thread that computes is runnable, also while another process has its core."""
    try:
        with FileIO("/proc/self/stat") as file:
            return file.read(100).rpartition(b") ")[2].startswith(b"R")
    except OSError:
        return False


def _names_messages(code: "CodeType", *, nested: bool) -> bool:
    """Without the recorder, only the program's text shows that it sends and receives. `nested`: also the functions that it defines."""
    names = set(code.co_names)
    if "/distributed/pipelining/" in code.co_filename:
        return code.co_name != "<module>"
    if code.co_name == "<module>" and not nested:  # a library that is being imported
        return False
    if names & MESSAGES or (names & {"send", "recv"} and names & {"dist", "distributed"}):
        return True
    if code.co_filename.endswith("distributed_c10d.py") and code.co_name in {"send", "recv", "monitored_barrier"}:
        return True
    return nested and any(_names_messages(each, nested=True) for each in code.co_consts if isinstance(each, type(code)))


def _sequence(entry: "dict[str, Any]") -> int:
    """The group's number after that call. torch 2.13 records only collectives, and counts `op_id` from 1; 2.16 all calls, and from 0."""
    return int(max(entry["op_id"], entry["collective_seq_id"] + entry["p2p_seq_id"]))


def _repeats(last: "dict[str, Any]", entries: "list[dict[str, Any]]") -> int:
    first = last
    for entry in reversed(entries):
        if entry["process_group"] == last["process_group"] and not entry["is_p2p"]:
            if entry["profiling_name"] != last["profiling_name"] or entry["op_id"] > first["op_id"]:
                break
            first = entry
    return max(0, int(last["collective_seq_id"] - first["collective_seq_id"]))


def _operation(entry: "dict[str, Any]") -> str:
    name = str(entry["profiling_name"]).rpartition(":")[2]
    sizes = " and ".join(str(list(each)) for each in entry["input_sizes"][:2])
    return f"{name} of {sizes}"[:MAX_TEXT] if name in SAME_SIZES and sizes else name[:MAX_TEXT]
