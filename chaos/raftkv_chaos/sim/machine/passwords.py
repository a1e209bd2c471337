"""Passwords and tokens that a seed determines: bcrypt needs a thread and real time, and both use the system's randomness."""

import asyncio
import secrets
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from random import Random

from raftkv.server.state.auth.passwords import PasswordHasher

HASH_S = 0.05
"""The duration of bcrypt at its default cost. Users and passwords may change meanwhile."""


class SimPasswords(PasswordHasher):
    """Hashes without a salt, in virtual time."""

    async def hash(self, password: str) -> str:
        await asyncio.sleep(HASH_S)
        return b64encode(sha256(password.encode()).digest()).decode()

    async def matches(self, password: str, hashed: bytes) -> bool:
        await asyncio.sleep(HASH_S)
        return sha256(password.encode()).digest() == hashed


@contextmanager
def seeded_secrets(seed: int) -> Iterator[None]:
    """Within the block, the secrets of tokens follow from the seed."""
    real = secrets.choice
    secrets.choice = Random(f"raftkv-chaos secrets {seed}").choice
    try:
        yield
    finally:
        secrets.choice = real
