"""Expiry times of this node's certificates and revocation lists, as metrics and as warnings in the log."""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from math import inf
from pathlib import Path

import structlog
from prometheus_client.core import GaugeMetricFamily, Metric

from raftkv._cluster import health_rules
from raftkv._cluster.health_rules import Finding, Issuer

log = structlog.get_logger(__name__)

REPEAT_WARNING_S = 3600.0
_PEM_CRL = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)


class Certificates:
    """Reads the files of a node, by use. A file is read again when it has changed; one that cannot be read is left out."""

    def __init__(
        self,
        files: Mapping[str, Path],
        revocation_lists: Mapping[str, Path] | None = None,
        trusted: Mapping[str, Path] | None = None,
    ) -> None:
        self._files = files
        self._trusted = trusted or {}
        self._certificates = _ExpiringFiles(files, _certificate_expiry)
        self._revocation_lists = _ExpiringFiles(revocation_lists or {}, _crl_expiry)
        self._warned: list[tuple[str, health_rules.Severity]] = []
        self._warned_at_s = -inf

    def samples(self) -> Iterator[Metric]:
        """Yields the expiry times."""
        for name, what, files in (
            ("raftkv_certificate_expiry_timestamp_seconds", "certificate", self._certificates),
            ("raftkv_crl_expiry_timestamp_seconds", "revocation list", self._revocation_lists),
        ):
            family = GaugeMetricFamily(name, f"Expiry time of a {what}, in seconds since 1970.", labels=["use"])
            for use, _, expiry in files.expiries():
                family.add_metric([use], expiry)
            yield family
        family = GaugeMetricFamily(
            "raftkv_ca_expiry_timestamp_seconds", "Earliest expiry time of the CAs in use.", labels=["use", "issuer"]
        )
        for use, issuer in self.issuers():
            family.add_metric([use, issuer.name], issuer.ends)
        yield family

    def issuers(self) -> Iterator[tuple[str, Issuer]]:
        """Yields each use with its CA that expires first."""
        for use, file in self._files.items():
            trusted = self._trusted.get(use)
            try:
                issuer = _read_issuer(file, trusted, tuple(each.stat().st_mtime_ns for each in (file, trusted) if each))
            except OSError:
                continue
            if issuer is not None:
                yield use, issuer

    def seconds_left(self, now_s: float) -> dict[str, dict[str, float]]:
        """Returns the time until the expiry of the `certificates` and of the `revocation_lists`, each by use."""
        kinds = {"certificates": self._certificates, "revocation_lists": self._revocation_lists}
        return {
            kind: {use: expiry - now_s for use, _, expiry in files.expiries() if expiry < inf} for kind, files in kinds.items()
        }

    def findings(self, now_s: float) -> Iterator[Finding]:
        """Yields what has expired or expires soon, with the file as its subject."""
        for use, file, expiry in self._certificates.expiries():
            yield from health_rules.check_certificate(str(file), use, expiry - now_s)
        for use, issuer in self.issuers():
            yield from health_rules.check_issuer(str(self._files[use]), use, issuer.name, issuer.ends - now_s)
        for use, file, expiry in self._revocation_lists.expiries():
            yield from health_rules.check_revocation_list(str(file), use, expiry - now_s)

    def warn(self, now_s: float) -> None:
        """Logs the findings when one is new or has become critical, and again every hour."""
        findings = list(self.findings(now_s))
        state = [(finding.subject, finding.severity) for finding in findings]
        if state != self._warned or now_s - self._warned_at_s >= REPEAT_WARNING_S:
            self._warned, self._warned_at_s = state, now_s
            for finding in findings:
                log.warning("TLS file must be renewed", file=finding.subject, problem=finding.problem, advice=finding.advice)


class _ExpiringFiles:
    def __init__(self, files: Mapping[str, Path], parse: Callable[[bytes], float]) -> None:
        self._files = files
        self._parse = parse
        self._known: dict[Path, tuple[int, float]] = {}
        """The modification time and the expiry time of each file."""

    def expiries(self) -> Iterator[tuple[str, Path, float]]:
        for use, file in self._files.items():
            try:
                changed = file.stat().st_mtime_ns
                known = self._known.get(file)
                if known is None or known[0] != changed:
                    known = self._known[file] = (changed, self._parse(file.read_bytes()))
            except OSError, ValueError:
                continue
            yield use, file, known[1]


@lru_cache(maxsize=4)
def _read_issuer(file: Path, trusted: Path | None, _modified_ns: tuple[int, ...]) -> Issuer | None:
    from raftkv._cluster.tls.issuers import certificates_in, first_to_expire  # noqa: PLC0415 (as below)

    return first_to_expire(certificates_in(file.read_bytes()), certificates_in(trusted.read_bytes()) if trusted else [])


def _certificate_expiry(pem: bytes) -> float:
    from cryptography import x509  # noqa: PLC0415 (slow to import, only needed with certificates)

    return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()


def _crl_expiry(data: bytes) -> float:
    """The earliest nextUpdate in a file, which may have a list of each authority."""
    from cryptography import x509  # noqa: PLC0415 (as above)

    lists = [x509.load_pem_x509_crl(pem) for pem in _PEM_CRL.findall(data)] or [x509.load_der_x509_crl(data)]
    return min(one.next_update_utc.timestamp() if one.next_update_utc else inf for one in lists)
