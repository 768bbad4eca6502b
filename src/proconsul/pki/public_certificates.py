"""Reads what a web client sees of a server's certificate. It verifies no signature."""

from cryptography import x509

from proconsul.domain.diagnosis.edge_summary import PublicCertificate
from proconsul.pki.certificates import load_certificate

_ISSUER_CHARS_MAX = 128


def describe_certificate(pem: str) -> PublicCertificate:
    """Describes the first certificate of a chain. Raises `CertificateError`.

    The common name is no host, because browsers ignore it.
    """
    certificate = load_certificate(pem)
    addresses = _alternative_names(certificate).get_values_for_type(x509.IPAddress)
    return PublicCertificate(
        hosts=(*dns_names(certificate), *map(str, addresses)),
        issuer=certificate.issuer.rfc4514_string()[:_ISSUER_CHARS_MAX],
        valid_from=int(certificate.not_valid_before_utc.timestamp()),
        valid_until=int(certificate.not_valid_after_utc.timestamp()),
    )


def dns_names(certificate: x509.Certificate) -> list[str]:
    """Returns the DNS names among the subject alternative names: sorted, unique, and in lower case."""
    names = _alternative_names(certificate).get_values_for_type(x509.DNSName)
    return sorted({name.lower() for name in names})


def _alternative_names(certificate: x509.Certificate) -> x509.GeneralNames:
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return x509.GeneralNames([])
    return x509.GeneralNames(found.value)
