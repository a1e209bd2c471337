"""The file that carries the list of a job's checkpoints from one run to the next, as JSON.

Each run takes the file over with a higher generation. An earlier run that is still alive notices that, and ends.
"""

import json
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from raftkv._runtime.atomic_file import replace_file
from raftkv.embed.member import Member, free_ports
from raftkv.embed.process import RAFTKV, command_line
from raftkv.errors import ConfigError, JobNotFoundError
from raftkv.pb.rendezvous import Checkpoint

FORMAT = 1


class CheckpointList(NamedTuple):
    """The content of the file."""

    job: str
    run: str = ""
    generation: int = 0
    checkpoints: Sequence[Checkpoint] = ()
    """The latest first."""

    def supersedes(self, run: str, generation: int) -> bool:
        """Whether another run has taken the file over from this one. A lower generation is a stale cache of the file system."""
        return self.run != run and self.generation >= generation


def read(path: str, job: str) -> CheckpointList:
    """Returns an empty list if the file does not exist. Raises ConfigError if it is not a list of this job."""
    try:
        content = json.loads(Path(path).read_bytes())
        later = content["format"] != FORMAT
        checkpoints = [ParseDict(each, Checkpoint(), ignore_unknown_fields=later) for each in content["checkpoints"]]
        found = CheckpointList(content["job"], content["run"], int(content["generation"]), checkpoints)
    except FileNotFoundError:
        return CheckpointList(job)
    except OSError as error:
        raise ConfigError(f"cannot read the list of checkpoints {path}: {error.strerror}") from None
    except ValueError, KeyError, TypeError, ParseError:
        raise ConfigError(f"{path} is not a list of checkpoints: restore it, or delete it to start without the list") from None
    if later:
        raise ConfigError(f"{path} was written by a later version of raftkv")
    if found.job != job:
        raise ConfigError(f"{path} has the checkpoints of job {found.job}, not of {job}: name another file")
    return found


def write(path: str, content: CheckpointList) -> None:
    """Replaces the file atomically. Raises ConfigError."""
    checkpoints = [MessageToDict(each, preserving_proto_field_name=True) for each in content.checkpoints]
    text = json.dumps({"format": FORMAT, **content._asdict(), "checkpoints": checkpoints}, indent=1)
    try:
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        replace_file(Path(path), text.encode())
    except OSError as error:
        raise ConfigError(f"cannot write the list of checkpoints {path}: {error.strerror}") from None


def convert_snapshot(path: str, job: str) -> None:
    """Earlier versions of the Slurm script left a snapshot in this file. It is replaced by its list, and kept as PATH.old."""
    with suppress(OSError):  # `read` reports it
        if not Path(path).read_bytes().lstrip().startswith(b"{") and (checkpoints := _in_snapshot(path, job)) is not None:
            shutil.copyfile(path, f"{path}.old")
            write(path, CheckpointList(job, checkpoints=checkpoints))


def _in_snapshot(path: str, job: str) -> Sequence[Checkpoint] | None:
    port, peer_port = free_ports()
    with tempfile.TemporaryDirectory() as folder:
        member = Member(f"127.0.0.1:{port}", data_dir=folder, peer_port=peer_port)
        flags = {name: member.flags[name] for name in ("name", "data-dir", "initial-cluster", "initial-advertise-peer-urls")}
        restore = command_line([*RAFTKV, "snapshot", "restore", path], flags)
        if subprocess.run(restore, capture_output=True, check=False).returncode:  # noqa: S603 (raftkv itself)
            return None
        with member, member.blocking_client() as client:
            try:
                return client.rendezvous(job).checkpoints(shards=True)
            except JobNotFoundError:
                return []
