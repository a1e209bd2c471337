"""Translates RAFTKV_ADOPT and a launch's own options into those of the raftkv backend."""

import os
import re
from collections.abc import Mapping
from difflib import get_close_matches
from importlib.util import find_spec
from typing import Any

from torch.distributed.elastic.rendezvous import RendezvousParameters
from torch.distributed.elastic.rendezvous.utils import parse_rendezvous_endpoint

from raftkv._adoption import ADOPT
from raftkv._runtime.setting_text import clean_text
from raftkv.client.jobs.options import ADOPT_OPTIONS, EMBED_OPTIONS, OPTIONS, Options
from raftkv.client.jobs.settings import job_settings
from raftkv.client.jobs.signals import parse_signals
from raftkv.errors import ConfigError
from raftkv.preflight import parse_checks
from raftkv.torch._launch.rdzv_conf import BY_TORCH, CLOSE_MATCH, IGNORED_C10D_OPTIONS, TORCHS_TIMEOUT, check_fatal_codes

C10D_PORT = 29400
C10D_READ_TIMEOUT_S = 60
MAX_JOB_BYTES = 128
DEFAULTS = {
    "ttl": "10m",  # NCCL's timeout, after which torch would have failed the job
    "disconnect_grace": "3s",  # after a pause of the master, the other agents have to reconnect
    "finish_timeout": "5m",  # that of torch's exit barrier
}
DEFAULTS_OF_ONE_NODE = DEFAULTS | {"ttl": "8760h"}
"""No other node waits for a paused agent."""
IMPLIED = {"embed": True, "master_addr": "rank0"}
"""True of every adopted launch, so they are accepted."""
RESERVED = frozenset({*EMBED_OPTIONS, "master_addr"} - {"embed_dir"})
RESERVED_BY_STATIC = frozenset({"slot", "rank_order", "shrink_to"})
CREDENTIALS = frozenset({"user", "password", "ca_file", "cert_file", "key_file"})
ACCESS_VARIABLES = tuple(
    f"RAFTKV_{name}" for name in ("ENDPOINTS", "USER", "PASSWORD", "PASSWORD_FILE", "CACERT", "CERT", "KEY")
)
_ALL_OPTIONS = {**OPTIONS, **ADOPT_OPTIONS}


class Launch:
    """One agent's command and variable. Raises ConfigError for a bad option in the variable."""

    def __init__(self, command: RendezvousParameters, variable: str, max_restarts: int) -> None:
        self.command = command
        self.is_static: bool = command.backend == "static"
        self.host, self.port = parse_rendezvous_endpoint(command.endpoint, C10D_PORT)
        self._reserved = RESERVED | RESERVED_BY_STATIC if self.is_static else RESERVED
        of_variable = self._checked(_parse(variable))
        of_command = {name: value for name, value in command.config.items() if self._is_usable(name, value)}
        self.ignored = sorted(command.config.keys() - of_command.keys() - BY_TORCH - IGNORED_C10D_OPTIONS)
        """Options of the command that neither backend has."""
        if self.is_static:
            of_command |= {"join_timeout": command.get("timeout", TORCHS_TIMEOUT), "rank_order": "natural"}
        self._given = (DEFAULTS_OF_ONE_NODE if command.max_nodes == 1 else DEFAULTS) | of_command | of_variable
        self.options = options = Options(self._given, label, _ALL_OPTIONS)
        self.restarts_of_command = max_restarts
        self.restarts: int = max_restarts if options["restarts"] is None else options["restarts"]
        self.max_nodes: int = command.max_nodes
        self.min_nodes: int = command.max_nodes if self.is_static else command.min_nodes
        self.min_nodes = min(self.min_nodes, options["shrink_to"] or self.min_nodes)
        self.settings = job_settings(self.min_nodes, self.max_nodes, self._given, label)
        self.requeue_code: int | None = options["requeue_exit_code"] if options.text("requeue_exit_code") else None
        """None: the launch keeps torch's exit codes."""
        check_fatal_codes(options["fatal_exit_codes"], self.requeue_code, label)

    @property
    def node_rank(self) -> int:
        """Under the static backend."""
        return int(self.command.get("rank", -1))

    @property
    def store_timeout_s(self) -> float:
        """For the connection to the command's port: as without the variable."""
        if self.is_static:
            return float(min(self.options["join_timeout"], 1e9))
        return float(self.command.get_as_int("read_timeout") or C10D_READ_TIMEOUT_S)

    def obstacle(self) -> str:
        """Why this agent cannot adopt the launch; empty if it can."""
        access = [name for name in ACCESS_VARIABLES if clean_text(os.environ.get(name, ""))]
        if access := access + sorted(CREDENTIALS & self._given.keys()):
            return f"{access[0]} is set. To use that cluster, pass --rdzv-backend raftkv"
        if find_spec("rocksdict") is None:
            return "raftkv-client has no server. Install the package raftkv"
        if self.is_static:
            return "" if 0 <= self.node_rank < self.max_nodes else "--node-rank is not below --nnodes"
        return self._obstacle_of_c10d()

    def _obstacle_of_c10d(self) -> str:
        if str(self.command.get("store_type", "tcp")).strip().lower() != "tcp":
            return "its store_type has no port at which the agents could meet"
        if os.environ.get("TORCH_DISABLE_SHARE_RDZV_TCP_STORE") == "1":
            return "TORCH_DISABLE_SHARE_RDZV_TCP_STORE is set"
        if self.min_nodes < self.max_nodes and not self.restarts:
            return f"a range in --nnodes needs restarts. Add restarts=N to {ADOPT}"
        return ""

    def new_job_name(self) -> str:
        """That of `job=NAME`, or else one that no other launch has."""
        run_id = re.sub(r"[^A-Za-z0-9_.-]", "-", self.command.run_id)[:24].strip("-")
        return self.options.text("job") or f"{'launch' if run_id in {'', 'none'} else run_id}-{os.urandom(6).hex()}"

    def on_raftkv(self, job: str, endpoint: str, slot: int) -> RendezvousParameters:
        """The parameters of the same launch with `--rdzv-backend raftkv`."""
        config = {name: value for name, value in self._given.items() if name in OPTIONS and name not in EMBED_OPTIONS}
        config.setdefault("slot", slot)
        config.setdefault("scheduler_job", job)  # the member has only this run
        return RendezvousParameters("raftkv", endpoint, job, self.min_nodes, self.max_nodes, self.command.local_addr, **config)

    def _is_usable(self, name: str, value: Any) -> bool:
        try:
            return name in OPTIONS and bool(self._checked({name: value}))
        except ConfigError:
            return False

    def _checked(self, given: Mapping[str, Any]) -> dict[str, Any]:
        options, known = Options(given, label, _ALL_OPTIONS), _ALL_OPTIONS.keys() - self._reserved - CREDENTIALS
        for name in given:
            if name not in _ALL_OPTIONS:
                near = get_close_matches(name.lower().replace("-", "_"), known, 1, CLOSE_MATCH)
                hint = f"did you mean {near[0]}?" if near else f"the options are {', '.join(sorted(known))}"
                raise ConfigError(f"{ADOPT} has no option {name}: {hint}")
            if options[name] != IMPLIED.get(name) and name in self._reserved:
                raise ConfigError(f"{label(name)}: an adopted {self.command.backend} launch sets this itself: remove it")
        parse_signals(options.text("notice_signals"), label("notice_signals"))
        if options.text("health_check"):
            parse_checks(options.text("health_check"))
        job = options.text("job")
        if not job.isprintable():
            raise ConfigError(f"{label('job')}={job!r} has characters that cannot be printed: remove them")
        if "/" in job or len(job.encode()) > MAX_JOB_BYTES:
            raise ConfigError(f"{label('job')}={job}: write a name of at most {MAX_JOB_BYTES} bytes, without slashes")
        return {name: value for name, value in given.items() if name not in IMPLIED}


def _parse(variable: str) -> dict[str, str]:
    given = {}
    for part in clean_text(variable).split(","):
        name, _, value = (each.strip() for each in part.partition("="))
        if name and value:
            given[name] = value
        elif part.strip().lower() not in {"", "1", "true", "yes", "on"}:
            raise ConfigError(f"{ADOPT} has {part.strip()!r}: write 1, or options with values, such as restarts=3,job=llama")
    return given


def label(name: str) -> str:
    """An option as errors name it."""
    return f"{ADOPT}: {name}"
