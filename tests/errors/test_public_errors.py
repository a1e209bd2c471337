"""Every error that can reach a user's program can be imported from raftkv.errors."""

import re
from pathlib import Path

import raftkv
from raftkv import errors

PACKAGE = Path(raftkv.__file__).parent
DEFINITION = re.compile(r"^class ([A-Z]\w*)\([^)]*(?:Error|Exception)\b", re.MULTILINE)
CAUGHT_INSIDE = {
    "client/transport/credentials.py: OutdatedPasswordError",  # retried until the deadline; an AuthFailedError
    "client/transport/framing.py: FramingError",  # the connection fails its calls with ConnectionBrokenError
    "tcpstore/protocol.py: ProtocolError",  # the endpoint closes the connection
    "torch/_adopt/handshake.py: Declined",  # the launch runs on the backend of torch
    "torch/_survival/finished_step.py: NotWholeError",  # the survivor declines, and logs the reason
}


def test_no_error_is_defined_outside_the_package_of_errors():
    """Those of the server do not leave its process: a client gets a status, which `error_of_status` converts."""
    files = [file.relative_to(PACKAGE) for file in PACKAGE.rglob("*.py")]
    found = {
        f"{file}: {name}"
        for file in files
        if file.parts[0] not in {"errors", "server"}
        for name in DEFINITION.findall((PACKAGE / file).read_text())
    }
    assert found == CAUGHT_INSIDE


def test_every_error_of_the_package_is_exported():
    defined = {name for file in PACKAGE.glob("errors/*.py") for name in DEFINITION.findall(file.read_text())}
    assert len(defined) > 100
    assert {name for name in defined if name not in errors.__all__ or not hasattr(errors, name)} == set()
