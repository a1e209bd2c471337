"""Options of `torchrun --rdzv-conf name=value,...`. torch passes them on unchecked, as texts."""

import os
from collections.abc import Callable, Mapping
from difflib import get_close_matches
from typing import Any

from torch.distributed.elastic.rendezvous import RendezvousParameters

from raftkv._runtime.log_line import log_line
from raftkv.client.environment import Access, access_from, split_user, tls_from
from raftkv.client.jobs import settings
from raftkv.client.jobs.options import JOB_OPTIONS, NODE_OPTIONS, OPTIONS, TORCHRUN_OPTIONS, Options
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.embed.member import free_ports
from raftkv.errors import ConfigError
from raftkv.pb import rendezvous as pb

TORCHRUNS_DEFAULT = "none"
"""The --rdzv-id if none is given. Unrelated jobs would join each other under it."""
KNOWN = frozenset(OPTIONS)
CLOSE_MATCH = 0.8
"""The similarity of a misspelt option. Unrelated ones that share `_timeout` reach 0.75."""
BY_TORCH = frozenset({"timeout", "rank"})
"""Options that torch's launcher adds for other backends."""
TORCHS_TIMEOUT = "900"
"""The `timeout` that torch adds if the user has given none."""
IGNORED_C10D_OPTIONS = frozenset(
    {
        "close_timeout",
        "heartbeat_timeout",
        "is_host",
        "keep_alive_interval",
        "keep_alive_max_attempt",
        "read_timeout",
        "store_type",
        "use_libuv",
    }
)
"""Options of c10d without an effect here, so that its commands keep working."""


def checked_access(parameters: RendezvousParameters) -> Access:
    """Checks and completes the parameters, and returns how to reach the cluster. Raises ConfigError."""
    check_names(parameters.config)
    options = Options(parameters.config, label)
    for name in (*NODE_OPTIONS, *TORCHRUN_OPTIONS):
        _ = options[name]  # an invalid value fails before anything is sent
    check_fatal_codes(options["fatal_exit_codes"], options["requeue_exit_code"], label)
    if parameters.endpoint.endswith(":0") and parameters.min_nodes == 1 and options["embed"]:
        port, peer_port = free_ports()  # no other job can find these members, so this one needs no id
        parameters.endpoint = f"{parameters.endpoint.removesuffix(':0')}:{port}"
        parameters.config.setdefault("embed_peer_port", peer_port)
    elif parameters.run_id == TORCHRUNS_DEFAULT:
        raise ConfigError(
            "--rdzv-id is not set: every job needs an id of its own, such as --rdzv-id resnet-1. "
            "If your launcher has no such flag (accelerate, Kubeflow), set PET_RDZV_ID=resnet-1 in its environment"
        )
    if "/" in parameters.run_id:
        raise ConfigError(f"--rdzv-id {parameters.run_id}: an id has no slashes: write {parameters.run_id.replace('/', '-')}")
    if 0 < options["shrink_to"] < parameters.min_nodes:
        parameters.min_nodes = options["shrink_to"]
    access = _access(parameters)
    parse_endpoints(access.endpoints, tls=access.tls is not None)
    return access


def check_fatal_codes(codes: frozenset[int] | None, requeue_code: int | None, named: Callable[[str], str]) -> None:
    """Raises ConfigError if a scheduler could not distinguish them. `named`: as `label`."""
    if requeue_code in (codes or ()):
        raise ConfigError(f"{named('fatal_exit_codes')} has the requeue_exit_code, {requeue_code}: choose different codes")


def job_settings(parameters: RendezvousParameters) -> pb.JobSettings:
    """The settings of the job. Times in --rdzv-conf are in seconds."""
    return settings.job_settings(parameters.min_nodes, parameters.max_nodes, parameters.config, label)


def _access(parameters: RendezvousParameters) -> Access:
    """Options take precedence over the environment, which can hold a password with a comma."""
    options = Options(parameters.config, label)
    given = access_from()
    user, password = given.user, given.password
    if options.text("user"):
        user, password = split_user(options.text("user"), options.text("password") or password)
    elif options.text("password"):
        password = options.text("password")
    tls = tls_from(*(options.text(name) for name in ("ca_file", "cert_file", "key_file"))) or given.tls
    return Access(parameters.endpoint or given.endpoints, user, password, tls, None if password else given.password_file)


def check_names(given: Mapping[str, Any]) -> None:
    """Raises ConfigError for an unknown option, and names the options and variables that have no effect."""
    for name in given:
        if name not in KNOWN | BY_TORCH | IGNORED_C10D_OPTIONS:
            near = get_close_matches(name.lower().replace("-", "_"), KNOWN, 1, CLOSE_MATCH)
            hint = f"did you mean {near[0]}?" if near else f"the options are {', '.join(sorted(KNOWN))}"
            raise ConfigError(f"--rdzv-conf has no option {name}: {hint}")
    ignored = IGNORED_C10D_OPTIONS - {"is_host"} if Options(given, label)["embed"] else IGNORED_C10D_OPTIONS
    if without_effect := sorted(ignored.intersection(given)):
        log_line(f"--rdzv-conf: {', '.join(without_effect)}: no effect with this backend")
    if str(given.get("timeout", TORCHS_TIMEOUT)) != TORCHS_TIMEOUT and "join_timeout" not in given:
        log_line("--rdzv-conf: timeout: no effect with this backend; write join_timeout")
    for name in (*JOB_OPTIONS, "ttl"):
        if name not in given and (value := os.environ.get(f"RAFTKV_{name.upper()}")):
            log_line(f"RAFTKV_{name.upper()}: no effect on torchrun; write {label(name)}={value}")


def label(name: str) -> str:
    """An option as errors name it."""
    return f"--rdzv-conf {name}"
