"""Unit tests of simple tokens, JSON Web Tokens and passwords."""

import asyncio
import threading
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import bcrypt
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from raftkv._runtime.clock import ManualClock
from raftkv.errors import ConfigError, InvalidAuthTokenError, TooManyRequestsError, VerifyOnlyError
from raftkv.server.state.auth import passwords
from raftkv.server.state.auth.jwt_tokens import JwtTokenProvider, jwt_options
from raftkv.server.state.auth.passwords import PasswordHasher, PasswordTooLongError
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.auth.tokens import SimpleTokenProvider, TokenNotAppliedError, new_token_secret, token_digest
from tests.harness.certificates import Authority

SECRET = "abcdefghijklmnop"
TOKEN = f"{SECRET}.5"
AUTHOR = AuthInfo("alice", 9)


def tokens(clock: ManualClock, max_tokens: int = 10) -> SimpleTokenProvider:
    known = SimpleTokenProvider(clock.now, 300, max_tokens)
    known.issue(token_digest(SECRET), 5, "alice")
    return known


# --- simple tokens


def test_token_has_sixteen_random_letters() -> None:
    drawn = {new_token_secret() for _ in range(100)}
    assert len(drawn) == 100
    assert all(len(letters) == 16 and letters.isascii() and letters.isalpha() for letters in drawn)


def test_token_names_its_user_at_the_nodes_revision() -> None:
    assert tokens(ManualClock()).auth_info(TOKEN, revision=9, applied=5) == AUTHOR


@pytest.mark.parametrize(
    "text",
    [
        "",
        ".",
        "abc",
        SECRET,
        f"{SECRET}.",
        f"{SECRET}.x",
        f"{SECRET}.4",
        f"{SECRET}.5.5",
        "ABCDEFGHIJKLMNOP.5",
        f"{SECRET}.²",
    ],
)
def test_invalid_tokens_have_no_user(text: str) -> None:
    with pytest.raises(InvalidAuthTokenError):
        tokens(ManualClock()).auth_info(text, revision=9, applied=5)


def test_token_of_an_entry_that_is_not_applied_may_be_valid_later() -> None:
    with pytest.raises(TokenNotAppliedError):
        tokens(ManualClock()).auth_info("ABCDEFGHIJKLMNOP.6", revision=9, applied=5)


def test_each_use_extends_a_token() -> None:
    clock = ManualClock()
    known = tokens(clock)
    for _ in range(5):
        clock.advance(299)
        known.auth_info(TOKEN, revision=9, applied=5)
    clock.advance(301)
    with pytest.raises(InvalidAuthTokenError):
        known.auth_info(TOKEN, revision=9, applied=5)


def test_expired_tokens_are_removed() -> None:
    clock = ManualClock()
    known = tokens(clock)
    clock.advance(301)
    known.issue(token_digest("x" * 16), 6, "bob")
    assert len(known) == 1


def test_least_recently_used_token_is_removed() -> None:
    clock = ManualClock()
    known = tokens(clock, max_tokens=2)
    known.issue(token_digest("x" * 16), 6, "bob")
    known.auth_info(TOKEN, revision=9, applied=6)
    known.issue(token_digest("y" * 16), 7, "carol")
    known.auth_info(TOKEN, revision=9, applied=7)
    with pytest.raises(InvalidAuthTokenError):
        known.auth_info(f"{'x' * 16}.6", revision=9, applied=7)


def test_revoked_tokens_are_invalid() -> None:
    known = tokens(ManualClock())
    known.revoke("bob")
    known.auth_info(TOKEN, revision=9, applied=5)
    known.revoke("alice")
    with pytest.raises(InvalidAuthTokenError):
        known.auth_info(TOKEN, revision=9, applied=5)


def test_provider_stores_only_digests() -> None:
    assert SECRET not in repr([vars(tokens(ManualClock())), list(tokens(ManualClock())._known)])


# --- JWT


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Key files: `<kind>.pem` and `<kind>.pub`, and a secret."""
    folder = tmp_path_factory.mktemp("keys")
    private: dict[str, Any] = {
        "RS": rsa.generate_private_key(65537, 2048),
        "other": rsa.generate_private_key(65537, 2048),
        "ES256": ec.generate_private_key(ec.SECP256R1()),
        "ES384": ec.generate_private_key(ec.SECP384R1()),
        "EdDSA": ed25519.Ed25519PrivateKey.generate(),
    }
    for name, key in private.items():
        (folder / f"{name}.pem").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        (folder / f"{name}.pub").write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    (folder / "secret").write_bytes(b"0123456789abcdef" * 4)
    return folder


def signer(keys: Path, method: str, now: Callable[[], float] = lambda: 1000.0, **options: str) -> JwtTokenProvider:
    name = "RS" if method[:2] in {"RS", "PS"} else method
    parts = {"sign-method": method}
    if method.startswith("HS"):
        parts["priv-key"] = str(keys / "secret")
    else:
        parts |= {"priv-key": str(keys / f"{name}.pem"), "pub-key": str(keys / f"{name}.pub")}
    return JwtTokenProvider(jwt_options(",".join(f"{name}={value}" for name, value in (parts | options).items())), now)


@pytest.mark.parametrize("method", ["RS256", "RS512", "PS256", "PS384", "ES256", "ES384", "HS256", "HS512", "EdDSA"])
def test_jwt_of_each_method_has_user_and_revision(keys: Path, method: str) -> None:
    signed = signer(keys, method)
    token = signed.sign(AUTHOR)
    assert signed.auth_info(token, revision=99, applied=1) == AUTHOR
    assert jwt.get_unverified_header(token)["alg"] == method


def test_jwt_expires(keys: Path) -> None:
    clock = ManualClock(1000.0)
    signed = signer(keys, "ES256", clock.now, ttl="10s")
    token = signed.sign(AUTHOR)
    clock.advance(9)
    signed.auth_info(token, revision=9, applied=1)
    clock.advance(1)
    with pytest.raises(InvalidAuthTokenError):
        signed.auth_info(token, revision=9, applied=1)


def test_jwt_of_another_key_method_or_format_is_invalid(keys: Path) -> None:
    signed = signer(keys, "RS256")
    claims = {"username": "root", "revision": 9, "exp": 2000}
    foreign = [
        JwtTokenProvider(jwt_options(f"sign-method=RS256,priv-key={keys / 'other.pem'}"), lambda: 1000.0).sign(AUTHOR),
        signer(keys, "PS256").sign(AUTHOR),
        jwt.encode(claims, "", algorithm="none"),
        jwt.api_jws.PyJWS().encode(b"[]", "0" * 64, algorithm="HS256"),
        "",
        "a.b.c",
        TOKEN,
    ]
    for text in foreign:
        with pytest.raises(InvalidAuthTokenError):
            signed.auth_info(text, revision=9, applied=1)


@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"username": "root", "revision": 9},
        {"username": "root", "exp": 2000},
        {"revision": 9, "exp": 2000},
        {"username": "", "revision": 9, "exp": 2000},
        {"username": ["root"], "revision": 9, "exp": 2000},
        {"username": "root", "revision": "9", "exp": 2000},
        {"username": "root", "revision": 0, "exp": 2000},
        {"username": "root", "revision": 9, "exp": "2000"},
        {"username": "root", "revision": 9, "exp": None},
    ],
)
def test_jwt_with_missing_or_wrong_claims_is_invalid(keys: Path, claims: dict[str, object]) -> None:
    signed = signer(keys, "HS256")
    token = jwt.encode(claims, (keys / "secret").read_bytes(), algorithm="HS256")
    with pytest.raises(InvalidAuthTokenError):
        signed.auth_info(token, revision=9, applied=1)


def test_node_with_only_the_public_key_verifies_but_does_not_sign(keys: Path) -> None:
    reader = JwtTokenProvider(jwt_options(f"sign-method=ES256,pub-key={keys / 'ES256.pub'}"), lambda: 1000.0)
    assert reader.auth_info(signer(keys, "ES256").sign(AUTHOR), revision=9, applied=1) == AUTHOR
    with pytest.raises(VerifyOnlyError):
        reader.sign(AUTHOR)


def test_the_public_key_may_be_a_certificate(tmp_path: Path) -> None:
    pair = Authority(tmp_path).issue("tokens")
    signed = JwtTokenProvider(jwt_options(f"sign-method=ES256,priv-key={pair.key},pub-key={pair.cert}"), lambda: 1000.0)
    assert signed.auth_info(signed.sign(AUTHOR), revision=9, applied=1) == AUTHOR


@pytest.mark.parametrize(
    "text",
    [
        "",
        "sign-method=XS256",
        "sign-method=RS256",
        "sign-method=HS256",
        "sign-method=HS256,priv-key=/nowhere",
        "sign-method=RS256,priv-key={keys}/secret",
        "sign-method=RS256,priv-key={keys}/ES256.pem",
        "sign-method=ES256,priv-key={keys}/RS.pem",
        "sign-method=RS256,priv-key={keys}/RS.pem,pub-key={keys}/other.pub",
        "sign-method=HS256,priv-key={keys}/secret,ttl=soon",
        "sign-method=HS256,priv-key={keys}/secret,what=ever",
        "sign-method=HS256,sign-method=HS512,priv-key={keys}/secret",
    ],
)
def test_invalid_option_is_rejected_at_start(keys: Path, text: str) -> None:
    with pytest.raises(ConfigError, match="--auth-token"):
        jwt_options(text.format(keys=keys))


# --- passwords


async def test_password_matches_only_its_hash() -> None:
    hasher = PasswordHasher(cost=4)
    hashed = b64decode(await hasher.hash("secret"))
    assert hashed.startswith(b"$2b$04$")
    assert await hasher.matches("secret", hashed)
    assert not await hasher.matches("Secret", hashed)
    assert not await hasher.matches("secret", b"")
    assert not await hasher.matches("", b"")
    assert not await hasher.matches("secret", b"no hash")
    hasher.stop()


async def test_long_passwords_are_rejected_when_set_and_never_match() -> None:
    hasher = PasswordHasher(cost=4)
    with pytest.raises(PasswordTooLongError):
        await hasher.hash("x" * 73)
    hashed = b64decode(await hasher.hash("x" * 72))
    assert await hasher.matches("x" * 72, hashed)
    assert not await hasher.matches("x" * 71, hashed)
    assert not await hasher.matches("x" * 73, hashed)
    hasher.stop()


async def test_unknown_user_takes_as_long_as_a_wrong_password(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[bytes] = []

    def check(secret: bytes, hashed: bytes) -> bool:
        checked.append(hashed)
        return False

    monkeypatch.setattr(bcrypt, "checkpw", check)
    hasher = PasswordHasher(cost=4)
    await hasher.matches("x", b"")
    await hasher.matches("x", bcrypt.hashpw(b"y", bcrypt.gensalt(4)))
    assert [hashed[:7] for hashed in checked] == [b"$2b$04$", b"$2b$04$"]
    hasher.stop()


async def test_queue_for_the_thread_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "MAX_WAITING", 2)
    hasher = PasswordHasher(cost=4)
    may_hash, hashpw = threading.Event(), bcrypt.hashpw
    monkeypatch.setattr(bcrypt, "hashpw", lambda *arguments: may_hash.wait(60) and hashpw(*arguments))
    async with asyncio.TaskGroup() as tasks:
        first, second = tasks.create_task(hasher.hash("a")), tasks.create_task(hasher.hash("b"))
        await asyncio.sleep(0)
        with pytest.raises(TooManyRequestsError):
            await hasher.hash("c")
        may_hash.set()
    assert first.result() != second.result()
    await hasher.hash("d")
    hasher.stop()
