"""Enables authentication before a member serves its first client (--root-password-file).

All members of a new cluster do this at the same time, so each step can be repeated.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

import structlog

from raftkv._runtime.setting_text import has_stray_text
from raftkv.client.transport.credentials import read_password
from raftkv.errors import RequestError, UserAlreadyExistsError
from raftkv.pb import rpc
from raftkv.server.replica.replica import Replica
from raftkv.server.state.auth.passwords import PasswordHasher
from raftkv.server.state.command import AUTH_ENABLE, USER_ADD, USER_CHANGE_PASSWORD, USER_DELETE, USER_GRANT_ROLE, body

log = structlog.get_logger(__name__)

RETRY_S = 0.2
CONFIRM_S = 3.0
ROOT = "root"


def read_root_password(path: Path) -> str:
    """Returns the file's only line. Raises ConfigError."""
    password = read_password(path, "--root-password-file")
    if has_stray_text(password):
        log.warning("blanks, quotes and comments in --root-password-file are part of the password")
    return password


async def require_authentication(replica: Replica, passwords: PasswordHasher, password: str) -> None:
    """Returns when a quorum confirms that authentication is enabled: the member's own data may lack an `auth disable`.

    If it was not, a user root from before gets the password, because any client could have added it.
    """
    if not replica.machine.auth.enabled:
        log.info("serving no clients until a quorum has enabled authentication")
    hashed = await passwords.hash(password)
    steps = [
        body(USER_ADD, rpc.AuthUserAddRequest(name=ROOT, hashedPassword=hashed).SerializeToString()),
        body(USER_CHANGE_PASSWORD, rpc.AuthUserChangePasswordRequest(name=ROOT, hashedPassword=hashed).SerializeToString()),
        body(USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=ROOT, role=ROOT).SerializeToString()),
        body(AUTH_ENABLE, b""),
    ]
    reasons: set[str] = set()
    while True:
        try:
            for step in steps:
                if await replica.read(lambda: replica.machine.auth.enabled):
                    return
                await _delete_root_without_password(replica)
                with suppress(UserAlreadyExistsError):
                    await replica.propose(step)
        except RequestError as error:
            if str(error) not in reasons:
                reasons.add(str(error))
                log.info("cannot enable authentication yet", reason=str(error))
            await asyncio.sleep(RETRY_S)


async def _delete_root_without_password(replica: Replica) -> None:
    """As in etcd, a user that was added with --no-password cannot get one."""
    root = replica.machine.auth.users.get(ROOT)
    if root is not None and root.options.no_password:
        await replica.propose(body(USER_DELETE, rpc.AuthUserDeleteRequest(name=ROOT).SerializeToString()))


async def until_protected(replica: Replica, enabling: asyncio.Task[None]) -> None:
    """Waits for `require_authentication`. Without a quorum the member's own data decides, because probes and rescues need its port."""
    while True:
        await asyncio.wait([enabling], timeout=CONFIRM_S)
        if enabling.done():
            enabling.result()
        if enabling.done() or replica.machine.auth.enabled:
            return
