"""Settings of a JAX process, from its environment, which all launchers can set. Each process is a node of the job.

docs/reference/jax-rules.md lists the variables. Each option of client/jobs/options.py that is not torchrun's is RAFTKV_ and its name in capitals.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from raftkv._cluster.config import WILDCARDS
from raftkv._cluster.tls.names import is_host
from raftkv._runtime.setting_text import clean_text, without_zero_width
from raftkv.client import TLSConfig
from raftkv.client.environment import access_from
from raftkv.client.jobs.address import address_towards, is_local_only
from raftkv.client.jobs.options import OPTIONS, Options
from raftkv.client.jobs.rendezvous import unique_node_name
from raftkv.client.jobs.settings import job_settings, requeue_exit_code
from raftkv.client.transport.endpoint import ServerAddress, parse_endpoints
from raftkv.errors import ConfigError
from raftkv.pb.rendezvous import JobSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSettings:
    """The settings of this process."""

    endpoints: str
    job: str
    settings: JobSettings
    """The same for all processes of the job."""
    node: str
    local_address: str
    local_process_id: int | None = None
    segments: tuple[str, ...] = ()
    ttl: int = 10
    temporary_name: bool = False
    requeue_exit_code: int
    reopen: bool = False
    user: str | None = None
    password: str = field(default="", repr=False)
    password_file: str | None = None
    tls: TLSConfig | None = None


def is_set(environment: Mapping[str, str] = os.environ) -> bool:
    """Whether the environment names a job."""
    return bool(environment.get("RAFTKV_JOB") and environment.get("RAFTKV_ENDPOINTS"))


def from_environment(environment: Mapping[str, str] = os.environ) -> ProcessSettings:
    """Parses the environment.

    Raises:
        ConfigError: A variable is missing or invalid.
    """
    _text(environment, "ENDPOINTS")
    access = access_from(environment)
    endpoints = parse_endpoints(access.endpoints, tls=access.tls is not None)
    low = _number(environment, "MIN_NODES")
    high = _number(environment, "MAX_NODES", low)
    if high < low:
        raise ConfigError(f"RAFTKV_MAX_NODES={high} is less than RAFTKV_MIN_NODES={low}")
    address = _local_address(environment) or _address_towards(endpoints, alone=high == 1)
    local_process_id = _number(environment, "LOCAL_PROCESS_ID", -1, low=0)
    given = {name: environment.get(_variable(name), "") for name in OPTIONS}
    options = Options(given, _variable)
    if options["ttl"] < 2:
        raise ConfigError(f"RAFTKV_TTL={options.text('ttl')}: write a whole number, at least 2")
    node = options["node"]
    return ProcessSettings(
        endpoints=access.endpoints,
        job=_job(environment),
        settings=job_settings(low, high, given, _variable),
        requeue_exit_code=requeue_exit_code(given, _variable),
        reopen=options["reopen"],
        node=node or unique_node_name(),
        temporary_name=not node,
        local_address=address,
        local_process_id=None if local_process_id < 0 else local_process_id,
        segments=tuple(options["segments"] or ()),
        ttl=options["ttl"],
        user=access.user,
        password=access.password,
        password_file=access.password_file,
        tls=access.tls,
    )


def _variable(name: str) -> str:
    return f"RAFTKV_{name.upper()}"


def _text(environment: Mapping[str, str], name: str) -> str:
    value = clean_text(environment.get(f"RAFTKV_{name}", ""))
    if not value:
        raise ConfigError(f"RAFTKV_{name} is not set")
    return value


def _job(environment: Mapping[str, str]) -> str:
    job = _text(environment, "JOB")
    if job != without_zero_width(job):  # such a job would not find the checkpoints that 0.9 has recorded for it
        raise ConfigError(f"RAFTKV_JOB={job!r} has zero-width characters: write {without_zero_width(job)}")
    return job


def _local_address(environment: Mapping[str, str]) -> str:
    """Returns RAFTKV_LOCAL_ADDRESS, or an empty string if it is not set."""
    address = clean_text(environment.get("RAFTKV_LOCAL_ADDRESS", ""))
    if address in WILDCARDS:
        raise ConfigError(f"RAFTKV_LOCAL_ADDRESS={address}: other hosts cannot connect to it")
    if address and not is_host(address):
        raise ConfigError(f"RAFTKV_LOCAL_ADDRESS={address}: write the name or address of this host, without a port")
    return address


def _number(environment: Mapping[str, str], name: str, default: int | None = None, *, low: int = 1) -> int:
    if default is not None and not clean_text(environment.get(f"RAFTKV_{name}", "")):
        return default
    text = _text(environment, name)
    if not (text.isascii() and text.isdigit()) or int(text) < low:
        raise ConfigError(f"RAFTKV_{name}={text}: write a whole number, at least {low}")
    return int(text)


def _address_towards(endpoints: Sequence[ServerAddress], *, alone: bool) -> str:
    """`alone`: the job has one process, so a loopback address is enough."""
    found, known = address_towards(endpoints), ", ".join(map(str, endpoints))
    if found is None:
        raise ConfigError(f"RAFTKV_LOCAL_ADDRESS is not set, and no host of RAFTKV_ENDPOINTS={known} can be resolved")
    if is_local_only(found) and not alone:
        raise ConfigError(
            f"this process reaches {known} from {found}, where other hosts cannot reach it: set RAFTKV_LOCAL_ADDRESS to this"
            f" host's address, or to {found} if all processes run here"
        )
    return found
