"""A test runs several rounds, each with new processes and a new stopwatch. The lines are in real-time order, and decide the verdict."""

import json
import subprocess
import sys
from pathlib import Path


def exit_code(*rounds):
    events = []
    for process, (f, value, begin) in enumerate(rounds):
        events.append({"type": "invoke", "process": process, "f": f, "value": value if f == "write" else None, "time": begin})
        events.append({"type": "ok", "process": process, "f": f, "value": value, "time": begin + 0.1})
    Path("history.jsonl").write_text("".join(json.dumps(each) + "\n" for each in events))
    command = [sys.executable, "-c", "from raftkv_jepsen.command import main; main()"]
    return subprocess.run([*command, "check", "history.jsonl", "--model", "register"], check=False).returncode


assert exit_code(("write", 1, 0.5), ("read", 1, 0.1)) == 0
assert exit_code(("write", 1, 0.5), ("read", None, 0.1)) == 1
