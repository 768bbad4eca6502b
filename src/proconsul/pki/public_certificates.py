"""Reads what a web client sees of a server's certificate. It verifies no signature."""

from __future__ import annotations

from cryptography import x509

from proconsul.domain.diagnosis.edge_summary import PublicCertificate
from proconsul.pki.certificates import load_certificate

_ISSUER_CHARS_MAX = 128


def describe_certificate(pem: str) -> PublicCertificate:
    """Describes the first certificate of a chain. Raises `CertificateError`.

    The common name is no host, because browsers ignore it.
    """
    certificate = load_certificate(pem)
    hosts = [
        str(name.value).lower()
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value
        if isinstance(name, x509.DNSName | x509.IPAddress)
    ]
    return PublicCertificate(
        hosts=tuple(hosts),
        issuer=certificate.issuer.rfc4514_string()[:_ISSUER_CHARS_MAX],
        valid_from=int(certificate.not_valid_before_utc.timestamp()),
        valid_until=int(certificate.not_valid_after_utc.timestamp()),
    )
