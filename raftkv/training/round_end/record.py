"""Copies a record, and writes its row and its sentence. No record is changed in place.

Members store the sentence, and scripts parse it. So other words need a new version of the jobs' rules.
"""

from typing import Any

from google.protobuf.message import Message

from raftkv.pb.rendezvous import End, WorkerReading

LOSSES = frozenset({End.DIED, End.STARTED_ANEW, End.FAILED_AFTER_NOTICE})
"""The kinds in which the removal of a node fails the round."""
FAILURES = frozenset({End.WORKER_FAILED, End.NODE_FAILED, End.SAME_ERROR})
"""The kinds that launchers report."""

EVENTS = {
    End.WORKER_FAILED: "worker failed on {node}: {text}",
    End.NODE_FAILED: "{node} failed{detail}",
    End.SAME_ERROR: "{ranks} raised the same error: {text}",
    End.LEFT: "{node} left{detail}",
    End.EXCLUDED: "{node} is excluded: {text}",
    End.DIED: "{node} died",
    End.STARTED_ANEW: "{node} was started anew",
    End.FAILED_AFTER_NOTICE: "{node} failed after its notice",
    End.JOINED_AGAIN: "{node} joined again",
    End.GROWTH: "{node} has joined",
    End.SUCCEEDED: "all nodes succeeded",
}
"""The other kinds have only their text."""
LIMITS = {
    End.Limit.RESTARTS: "more than {} restarts",
    End.Limit.ROUNDS_WITHOUT_PROGRESS: "no progress in {} rounds",
    End.Limit.HANGS: "more than {} restarts for hangs",
}
_ACTIVITIES: dict[int, str] = {
    WorkerReading.DATA_LOADER: "wait{s} for {its} DataLoader",
    WorkerReading.SAVING: "save{s} a checkpoint",
    WorkerReading.LOADING: "load{s} a checkpoint",
    WorkerReading.COMPILING: "compile{s}",
    WorkerReading.LOCK: "wait{s} for a lock, a queue or a thread",
    WorkerReading.CHILD_PROCESS: "wait{s} for a child process",
    WorkerReading.FILE: "read{s} or write{s} a file",
    WorkerReading.NETWORK: "wait{s} for a network connection",
    WorkerReading.MESSAGE: "wait{s} for a message",
    WorkerReading.DEBUGGER: "wait{s} in a debugger",
}


def sentence(end: End) -> str:
    """The `reason` of a status or of a round."""
    ranks = "all ranks" if end.on_all_workers else "ranks on all nodes"
    text = EVENTS.get(end.kind, "{text}").format(node=end.node, text=end.text, detail=end.text and f": {end.text}", ranks=ranks)
    text = _listed([text, *map(sentence, end.others)], more=end.more_others)
    if end.HasField("consequence"):
        text += f"; {sentence(end.consequence)}"
    if end.missing:
        text += f"; {_listed(list(end.missing), more=end.more_missing)} did not join again"
    if end.wait:
        keeps_beginning = text.startswith("worker failed") and not end.limit.kind
        text = f"{'worker failed: ' if keeps_beginning else ''}{end.wait}; then {text}"
    if end.limit.kind:
        text = f"{limit_text(end.limit)}: {text}"
    if end.reopened:
        text += "; reopened" if text else "reopened"
    return text


def limit_text(limit: End.Limit) -> str:
    """As a sentence begins with it."""
    return LIMITS.get(limit.kind, "above a limit of {}").format(limit.count)


def activity_text(activity: int, *, several: bool = False) -> str:
    """What a rank is doing, as the text of a wait has it; empty if that is unknown."""
    words = _ACTIVITIES.get(activity, "")
    return words.format(s="", its="their") if several else words.format(s="s", its="its")


def _listed(texts: list[str], *, more: bool) -> str:
    return ", ".join(texts) + (", and others" if more else "")


def changed(end: End, **fields: Any) -> End:
    """A copy with these fields. None clears one."""
    return End(**{field.name: value for field, value in end.ListFields()} | fields)


def error_identity(error: str) -> str:
    """What ranks with the same error share. `error`: `KIND: MESSAGE (PLACE)`.

    The message of torch's OutOfMemoryError has the sizes and processes of one device, so only its place counts.
    """
    if error.startswith("OutOfMemoryError: ") and error.endswith(")"):
        return f"OutOfMemoryError ({error.rpartition(' (')[2]}"
    return error


def row_of(message: Message) -> dict[str, Any]:
    """For JSON; the message's constructor reads it. Unlike that of protobuf's own encoder, the form is the same in all its versions."""
    row: dict[str, Any] = {}
    for field, value in message.ListFields():
        if field.enum_type is not None and value in field.enum_type.values_by_number:
            row[field.name] = field.enum_type.values_by_number[value].name
        elif isinstance(value, Message):
            row[field.name] = row_of(value)
        elif isinstance(value, int | str):
            row[field.name] = value
        else:
            row[field.name] = [row_of(each) if isinstance(each, Message) else each for each in value]
    return row
