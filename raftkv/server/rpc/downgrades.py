"""Downgrades of the cluster version (etcd server/etcdserver/v3_server.go, Downgrade).

VALIDATE    checks the target version: one minor version below, and no other downgrade in progress
ENABLE      starts the downgrade
CANCEL      cancels it
"""

import re

from raftkv.errors import (
    Code,
    DowngradeInProgressError,
    InvalidDowngradeTargetError,
    NoDowngradeError,
    RequestError,
    WrongDowngradeFormatError,
)
from raftkv.pb import rpc
from raftkv.pb.command import SetDowngrade
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.auth.store import ANONYMOUS
from raftkv.server.state.command import SET_DOWNGRADE, body

API_VERSION = "3.6.14"
"""The release of etcd that a node behaves like. Clients choose features by it, and kubeadm rejects versions before 3.5.24."""
STORAGE_VERSION = "3.6.0"
"""`API_VERSION` with patch 0: the storage version, and the cluster version unless a restored snapshot has another."""

_VERSION = re.compile(r"(\d+)\.(\d+)(\.\d+(-[0-9A-Za-z.-]+)?(\+[0-9A-Za-z.-]+)?)?", re.ASCII)


class Downgrades:
    """Handles Maintenance/Downgrade."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    async def handle(self, request: rpc.DowngradeRequest, call: Call) -> rpc.DowngradeResponse:
        """Validates, starts or cancels a downgrade. Returns the present cluster version."""
        match request.action:
            case rpc.DowngradeRequest.VALIDATE:
                await self._replica.read(lambda: self._validate(request.version))
            case rpc.DowngradeRequest.ENABLE:
                target: str = await self._replica.read(lambda: self._validate(request.version))
                await self._set(target, call)
            case rpc.DowngradeRequest.CANCEL:
                await self._replica.read(self._check_in_progress)
                await self._set("", call)
            case _:
                raise RequestError("etcdserver: unknown method", code=Code.UNKNOWN)
        response = rpc.DowngradeResponse(version=self._cluster_version)
        self._replica.fill_header(response.header)
        response.header.revision = self._replica.store.revision
        return response

    @property
    def _cluster_version(self) -> str:
        return self._replica.machine.cluster_version or STORAGE_VERSION

    def _validate(self, text: str) -> str:
        """Returns the target version with patch 0. Raises the error that forbids it."""
        parts = _VERSION.fullmatch(text)
        if parts is None:
            raise WrongDowngradeFormatError
        major, minor = (int(number) for number in self._cluster_version.split(".")[:2])
        if (int(parts[1]), int(parts[2])) != (major, minor - 1):
            raise InvalidDowngradeTargetError
        if self._replica.machine.downgrade_target:
            raise DowngradeInProgressError
        return f"{major}.{minor - 1}.0"

    def _check_in_progress(self) -> None:
        if not self._replica.machine.downgrade_target:
            raise NoDowngradeError

    async def _set(self, target: str, call: Call) -> None:
        entry = body(SET_DOWNGRADE, SetDowngrade(target_version=target).SerializeToString())
        await self._replica.propose(entry, auth_info=call.auth_info or ANONYMOUS)
