"""HTTP requests to members, for pages such as /metrics. Proxies from the environment are not used."""

from http.client import HTTPException
from typing import NamedTuple
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from raftkv.client.transport.endpoint import parse_endpoint
from raftkv_cli.cli_context import CliContext


class HttpResponse(NamedTuple):
    """Body and headers of one response."""

    text: str
    date: str | None
    """The `Date` header: the clock of the member."""


def http_url(cli: CliContext, endpoint: str) -> str:
    """Returns the URL of an endpoint, with the scheme that the client would use. Raises ConfigError."""
    parsed = parse_endpoint(endpoint, tls=cli.tls() is not None)
    return f"{'https' if parsed.tls else 'http'}://{parsed}"


def http_get(cli: CliContext, endpoint: str, path: str, *, timeout: float) -> HttpResponse:
    """Sends a GET request and blocks until the response is complete. Raises OSError."""
    url = http_url(cli, endpoint)
    encryption = [HTTPSHandler(context=cli.tls_context())] if url.startswith("https:") else []
    try:
        with build_opener(ProxyHandler({}), *encryption).open(url + path, timeout=timeout) as response:
            return HttpResponse(response.read().decode(errors="replace"), response.headers.get("Date"))
    except HTTPException as error:
        raise OSError(f"invalid HTTP response from {url}{path}: {error!r}") from error
