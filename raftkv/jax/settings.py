"""Settings of a JAX process, from its environment, which all launchers can set. Each process is a node of the job.

    variable                   value            meaning, and default
    RAFTKV_ENDPOINTS           host:port,...    endpoints of the cluster; required
    RAFTKV_JOB                 name             name of the job; required
    RAFTKV_MIN_NODES           number           minimum number of processes in a round; required
    RAFTKV_MAX_NODES           number           maximum number; RAFTKV_MIN_NODES
    RAFTKV_NODE                name             name of this process. With the same name after a restart it gets the same process id; a new name
    RAFTKV_LOCAL_ADDRESS       host             address for connections from other processes; the one from which this process reaches the cluster
    RAFTKV_LOCAL_PROCESS_ID    number           number of this process on its host, if each process uses one device only; all use all devices
    RAFTKV_SEGMENTS            a/b/c            location, from the largest unit to the smallest: rack, switch; none
    RAFTKV_REQUEUE_EXIT_CODE   number           exit code after a planned stop; 0
    RAFTKV_REOPEN              true or false    whether a job that has failed is reopened; false
    RAFTKV_EMBED               true or false    whether the hosts of RAFTKV_ENDPOINTS run the members (embed/settings.py); false
    RAFTKV_TTL                 seconds          time without a keepalive after which a process is dead; 10

Each setting of the job (client/jobs/settings.py) is RAFTKV_ and its name in capitals.
RAFTKV_USER, RAFTKV_PASSWORD, RAFTKV_CACERT, RAFTKV_CERT and RAFTKV_KEY are those of the command line.
"""

import math
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from raftkv.client import TLSConfig
from raftkv.client.environment import access_from
from raftkv.client.jobs.address import address_towards, is_local_only
from raftkv.client.jobs.rendezvous import unique_node_name
from raftkv.client.jobs.settings import SETTINGS, job_settings, reopens, requeue_exit_code
from raftkv.client.transport.endpoint import ServerAddress, parse_endpoints
from raftkv.config import WILDCARDS
from raftkv.errors import ConfigError
from raftkv.pb.rendezvous import JobSettings
from raftkv.setting_text import clean_text, duration_s
from raftkv.tls.names import is_host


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
    requeue_exit_code: int = 0
    reopen: bool = False
    user: str | None = None
    password: str = field(default="", repr=False)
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
    given = {name: environment.get(_variable(name), "") for name in (*SETTINGS, "requeue_exit_code", "reopen")}
    node = clean_text(environment.get("RAFTKV_NODE", ""))
    return ProcessSettings(
        endpoints=access.endpoints,
        job=_text(environment, "JOB"),
        settings=job_settings(low, high, given, _variable),
        requeue_exit_code=requeue_exit_code(given, _variable),
        reopen=reopens(given, _variable),
        node=node or unique_node_name(),
        temporary_name=not node,
        local_address=address,
        local_process_id=None if local_process_id < 0 else local_process_id,
        segments=tuple(segment for segment in clean_text(environment.get("RAFTKV_SEGMENTS", "")).split("/") if segment),
        ttl=_ttl(environment),
        user=access.user,
        password=access.password,
        tls=access.tls,
    )


def _variable(name: str) -> str:
    return f"RAFTKV_{name.upper()}"


def _ttl(environment: Mapping[str, str]) -> int:
    with_unit = duration_s(clean_text(environment.get("RAFTKV_TTL", "")))
    return math.ceil(with_unit) if with_unit is not None and with_unit >= 2 else _number(environment, "TTL", 10, low=2)


def _text(environment: Mapping[str, str], name: str) -> str:
    value = clean_text(environment.get(f"RAFTKV_{name}", ""))
    if not value:
        raise ConfigError(f"RAFTKV_{name} is not set")
    return value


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
