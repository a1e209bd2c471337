"""Finds the CA certificate whose expiry invalidates a chain first.

Signatures decide which CAs are in use, because a bundle may keep a retired CA of the same name. A renewed or cross-signed CA gives a
certificate several chains, of which the longest-lived counts. As in OpenSSL, trusted certificates take precedence over presented ones.
"""

import re
import warnings
from collections.abc import Sequence
from contextlib import suppress
from math import inf

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from raftkv._cluster.health_rules import CERTIFICATE_WARNING_S, DAY_S, Issuer

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)

warnings.filterwarnings("ignore", module=re.escape(__name__))  # public bundles have roots with the deprecated serial number 0


def certificates_in(pem: bytes) -> list[x509.Certificate]:
    """Skips keys, and certificates that only OpenSSL can parse."""
    found = []
    for block in _PEM.findall(pem):
        with suppress(Exception):  # unusual names also raise TypeError and KeyError
            certificate = x509.load_pem_x509_certificate(block)
            _as_issuer(certificate)  # names are parsed on first use
            found.append(certificate)
    return found


def first_to_expire(presented: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]) -> Issuer | None:
    """`presented`: a certificate, then its intermediates. Returns None if no CA is known.

    The longest-lived trusted CA counts even if it is not in the chain, because after its expiry no peer is accepted.
    """
    if not presented:
        return None
    if trusted:
        in_use = [*_issuers(presented, trusted), max(trusted, key=_expiry)]
    else:  # the higher CAs do not count, so they must not decide between copies of the direct issuer
        copies = sorted(_signers(presented[0], presented), key=_expiry)
        in_use = [each for each in copies[-1:] if not _is_root(each)]
    return min((_as_issuer(each) for each in in_use if each != presented[0] and not _is_short_lived(each)), default=None)


def unused(presented: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]) -> list[Issuer]:
    """The presented intermediates that the chain to a trusted CA does not need."""
    in_use = _issuers(presented, trusted) if presented and trusted else presented
    return [_as_issuer(each) for each in presented[1:] if each not in in_use and not _is_root(each)]


def _issuers(presented: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """A best-first search that visits each certificate once."""
    chains = [[presented[0]]]
    seen = {presented[0]}
    # If a longer-lived chain ends at no trusted CA, the peers may trust another copy of any higher CA, or ignore a cross-signature.
    # Then only the direct issuer counts, in the copy that leads to a trusted CA if there is one.
    direct: list[x509.Certificate] = []
    while chains:
        chains.sort(key=lambda chain: min(map(_expiry, chain[1:]), default=inf))
        chain = chains.pop()
        last = chain[-1]
        signers = [] if _is_root(last) else _signers(last, trusted) or _signers(last, presented)
        if not signers and last in trusted:
            return chain[1:2] if direct else chain[1:]
        if not signers and not direct:
            direct = [each for each in chain[1:2] if not _is_root(each)]
            if not direct:
                break
        chains += [[*chain, each] for each in signers if each not in seen]
        seen.update(signers)
    return direct


def _is_short_lived(certificate: x509.Certificate) -> bool:
    """SPIRE and Vault rotate such CAs, so one is always near its expiry."""
    return _expiry(certificate) - certificate.not_valid_before_utc.timestamp() <= CERTIFICATE_WARNING_S + DAY_S


def _is_root(certificate: x509.Certificate) -> bool:
    return bool(_signers(certificate, [certificate]))


def _signers(certificate: x509.Certificate, candidates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    found = []
    for each in candidates:
        with suppress(ValueError, TypeError, KeyError, InvalidSignature, UnsupportedAlgorithm):
            certificate.verify_directly_issued_by(each)
            found.append(each)
    return found


def _expiry(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _as_issuer(certificate: x509.Certificate) -> Issuer:
    return Issuer(ends=_expiry(certificate), name=certificate.subject.rfc4514_string())
