"""Converts HTTP headers to gRPC metadata, and checks their origin.

Authorization          metadata authorization: the caller's token
Sec-WebSocket-Protocol Bearer, <token>: the same, because browsers let pages set no other header of a WebSocket
Grpc-Metadata-<Name>   metadata <name>
Grpc-Timeout           timeout of the call
Raftkv-<Name>          metadata raftkv-<name>
Traceparent            metadata traceparent: the trace that the request belongs to
Origin                 the web page that sends the request: of this host, or of an origin in --cors
X-Raftkv-Dashboard     set by the dashboard, whose origin a proxy may hide
"""

from collections.abc import Collection, Mapping
from typing import Final
from urllib.parse import urlsplit

from raftkv._net.tracing.context import TRACEPARENT
from raftkv.errors import InvalidArgumentError, MalformedRequestError, PermissionDeniedError
from raftkv.server.http2.metadata import RESERVED, parse_timeout, value_of

METADATA_PREFIX: Final = "grpc-metadata-"
OWN_PREFIX: Final = "raftkv-"
AUTHORIZATION: Final = "authorization"
FORWARDED_HEADERS: Final = frozenset({AUTHORIZATION, TRACEPARENT})
"""Headers that become metadata of the same name."""
SOCKET_PROTOCOLS: Final = "Sec-WebSocket-Protocol"
BEARER: Final = "Bearer"


def metadata(headers: Mapping[str, str]) -> Mapping[str, str | bytes]:
    """Returns the metadata for the handler.

    Raises:
        InvalidArgumentError: a binary header is not base64.
    """
    found: dict[str, str | bytes] = {}
    scheme, _, token = headers.get(SOCKET_PROTOCOLS, "").partition(",")
    if scheme.strip() == BEARER:
        found[AUTHORIZATION] = f"{BEARER} {token.strip()}"
    for header, value in headers.items():
        name = header.lower()
        if name.startswith(METADATA_PREFIX):
            name = name.removeprefix(METADATA_PREFIX)
        elif name not in FORWARDED_HEADERS and not name.startswith(OWN_PREFIX):
            continue
        if name in RESERVED:
            continue
        try:
            found[name] = value_of(name, value)
        except MalformedRequestError:
            raise InvalidArgumentError(f"invalid binary header {header}") from None
    return found


def timeout_s(headers: Mapping[str, str]) -> float | None:
    """Returns the timeout in seconds, or None without one.

    Raises:
        InvalidArgumentError: the header is malformed.
    """
    text = headers.get("Grpc-Timeout")
    if not text:
        return None
    try:
        return parse_timeout(text)
    except MalformedRequestError:
        raise InvalidArgumentError(f"invalid grpc-timeout: {text}") from None


def cors_headers(headers: Mapping[str, str], origins: Collection[str]) -> Mapping[str, str]:
    """Returns the headers that let a browser give the response to a page of an allowed origin
    (https://fetch.spec.whatwg.org/#http-cors-protocol).

    Returns none if no page sent the request, or if its origin is not allowed. `*` in `origins` allows all.
    """
    origin = headers.get("Origin")
    if origin is None or not ("*" in origins or origin in origins):
        return {}
    return {
        "Access-Control-Allow-Origin": "*" if "*" in origins else origin,
        "Access-Control-Allow-Methods": "POST, GET, OPTIONS",
        "Access-Control-Allow-Headers": "accept, content-type, authorization",
        "Vary": "Origin",
    }


def check_origin(headers: Mapping[str, str]) -> None:
    """Rejects requests that a browser sends for a page of another site (CSRF, CVE-2018-1098). Browsers always set the origin.

    A proxy may replace `Host`, as nginx does by default, and then no origin matches. So a request with `X-Raftkv-Dashboard` passes,
    too: for another site a browser sends that header only if a preflight request allows it, which `cors_headers` never does. The
    usual `X-Requested-With` would not do, because Android's WebView adds it to the requests of any page.

    Raises:
        PermissionDeniedError: the page belongs to another site.
    """
    origin = headers.get("Origin")
    if origin is None or "X-Raftkv-Dashboard" in headers:
        return
    if urlsplit(origin).netloc.lower() != headers.get("Host", "").lower():
        raise PermissionDeniedError("raftkv: requests of other sites' pages are rejected")
