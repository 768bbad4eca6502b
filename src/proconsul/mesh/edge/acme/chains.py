"""Reads the certificates that a CA has issued, and checks them before they replace a working one.

The root is not checked: the clients of a gateway decide which roots they trust.
"""

from itertools import pairwise
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID

from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.mesh.config_entries.key_pairs import key_pair_problems
from proconsul.pki.certificates import (
    CertificateError,
    facts,
    load_certificate,
    load_key,
    public_key_of,
    readable_certificates,
)
from proconsul.pki.public_certificates import dns_names
from proconsul.util.validity import Validity

RENEWAL_SHARE = 2 / 3
CLOCK_SKEW_S = 60.0
"""A certificate may begin this much later than the leader's clock."""
CHAIN_LENGTH_MAX = 8


class IssuedLeaf(NamedTuple):
    """The first certificate of a chain. The hostnames are sorted, and in lower case."""

    hostnames: list[str]
    validity: Validity

    @property
    def renew_at(self) -> float:
        begins_s, ends_s = self.validity
        return begins_s + RENEWAL_SHARE * (ends_s - begins_s)

    def covers(self, entry: AcmeCertificateConfigEntry) -> bool:
        """Returns True if it has exactly the entry's hostnames."""
        return self.hostnames == entry.hostnames


def read_leaf(chain_pem: str) -> IssuedLeaf:
    """Reads the first certificate of a chain. Raises `CertificateError`."""
    leaf = load_certificate(chain_pem)
    return IssuedLeaf(dns_names(leaf), facts(leaf).validity)


def checked_chain(
    response: str, entry: AcmeCertificateConfigEntry, key_pem: str, now: float
) -> str:
    """Returns the certificates in the CA's response, without any other text (RFC 8555, section 11.4).

    Raises `CertificateError` unless they are a usable chain for this key and these hostnames.
    """
    pems = readable_certificates([response])
    if not 0 < len(pems) == response.count("-----BEGIN") <= CHAIN_LENGTH_MAX:
        raise CertificateError(f"it is not a chain of 1 to {CHAIN_LENGTH_MAX} certificates in PEM")
    chain = [load_certificate(pem) for pem in pems]
    if public_key_of(chain[0]) != load_key(key_pem).public_key():
        raise CertificateError("it is for another key")
    leaf = read_leaf(pems[0])
    if not leaf.covers(entry):
        raise CertificateError(f"it is for other hostnames: {', '.join(leaf.hostnames)}")
    if not leaf.validity.begins_s - CLOCK_SKEW_S <= now < leaf.renew_at:
        raise CertificateError("it is not yet valid or already due: check the leader's clock")
    for extension in chain[0].extensions:
        is_usage = isinstance(extension.value, x509.ExtendedKeyUsage)
        if is_usage and ExtendedKeyUsageOID.SERVER_AUTH not in extension.value:
            raise CertificateError("it is not for TLS servers")
    _check_signatures(chain)
    chain_pem = "".join(pems)
    if problem := next(key_pair_problems(chain_pem, key_pem), None):  # Gateways would not serve it.
        raise CertificateError(problem)
    return chain_pem


def _check_signatures(chain: list[x509.Certificate]) -> None:
    for certificate, issuer in pairwise(chain):
        public_key_of(issuer)  # This refuses the kinds of key that take seconds to load.
        try:
            certificate.verify_directly_issued_by(issuer)
        except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
            raise CertificateError("a certificate is not signed by the next one") from None
