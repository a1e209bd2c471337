"""The files of the dashboard, and HTTP headers that restrict what the page can do.

Files are read once, and each has its own path, so no request can read other files. The page loads nothing from other hosts, has
no inline scripts or styles, and cannot create markup from strings (`require-trusted-types-for`), whatever keys and values
contain.
"""

from collections.abc import Iterator, Mapping
from hashlib import sha256
from http import HTTPStatus
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Final

from aiohttp.web import BaseRequest, Response

from raftkv.server.gateway.gateway import Page

ROOT: Final = "/ui"
INDEX: Final = "index.html"

_TYPES: Final[Mapping[str, str]] = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}

CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
SAFE_HEADERS: Final[Mapping[str, str]] = {
    "Server": "raftkv",
    "Content-Security-Policy": CONTENT_SECURITY_POLICY,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=()",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


class Asset:
    """A file."""

    def __init__(self, name: str, body: bytes) -> None:
        """Raises KeyError for an unknown file type."""
        self._body = body
        self._tag = f'"{sha256(body).hexdigest()[:32]}"'
        kind = _TYPES[name[name.rindex(".") :]]
        self._headers = {**SAFE_HEADERS, "Content-Type": kind, "Cache-Control": "no-cache", "ETag": self._tag}

    async def respond(self, request: BaseRequest) -> Response:
        """Returns the file, or 304 if the browser has it."""
        if self._tag in request.headers.get("If-None-Match", ""):
            return Response(status=HTTPStatus.NOT_MODIFIED, headers=self._headers)
        return Response(body=self._body, headers=self._headers)


async def _redirect_to_index(request: BaseRequest) -> Response:  # noqa: ARG001 (the signature of pages)
    """The target is relative, because a proxy may serve the node below a path of its own."""
    return Response(status=HTTPStatus.PERMANENT_REDIRECT, headers={**SAFE_HEADERS, "Location": f".{ROOT}/"})


def asset_pages() -> Mapping[str, Page]:
    """Maps paths to the handlers of all files."""
    assets = {name: Asset(name, body) for name, body in _files(files("raftkv.server.ui") / "static")}
    return {
        ROOT: _redirect_to_index,
        f"{ROOT}/": assets[INDEX].respond,
        **{f"{ROOT}/{name}": asset.respond for name, asset in assets.items()},
    }


def _files(folder: Traversable, prefix: str = "") -> Iterator[tuple[str, bytes]]:
    for entry in sorted(folder.iterdir(), key=lambda entry: entry.name):
        if entry.is_dir():
            yield from _files(entry, f"{prefix}{entry.name}/")
        else:
            yield f"{prefix}{entry.name}", entry.read_bytes()
