"""Describes certificates for the list of everything that expires. It verifies no signatures."""

import re
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from proconsul.domain.diagnosis.held_certificates import AGENT_CA, HeldCertificate, short_id
from proconsul.pki.certificates import (
    CertificateError,
    authorities_of,
    load_certificate,
    subject_key_id,
    uris_of,
)

NAME_CHARS_MAX = 80
_BLOCK = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def describe_certificates(pem: str, kind: str) -> list[HeldCertificate]:
    """Describes the readable certificates in `pem`. The first is of `kind`, and the others are its CAs."""
    found: list[HeldCertificate] = []
    for block in _BLOCK.findall(pem):
        with suppress(CertificateError):
            certificate = load_certificate(block)
            found.append(
                HeldCertificate(
                    id=short_id(certificate.fingerprint(hashes.SHA256()).hex()),
                    kind=AGENT_CA if found else kind,
                    name=_name(certificate.subject) or _identity(certificate),
                    begins_s=int(certificate.not_valid_before_utc.timestamp()),
                    ends_s=int(certificate.not_valid_after_utc.timestamp()),
                    serial=f"{certificate.serial_number:x}",
                    issuer=_name(certificate.issuer),
                    key=short_id((subject_key_id(certificate) or b"").hex(":")),
                    signer_key=short_id(authorities_of(block)[0]),
                )
            )
    return found


def _name(name: x509.Name) -> str:
    common = name.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return (str(common[0].value) if common else name.rfc4514_string())[:NAME_CHARS_MAX]


def _identity(leaf: x509.Certificate) -> str:
    """Returns the agent or service in the SPIFFE ID. Leaves of the mesh have no subject."""
    return next(iter(uris_of(leaf)), "").rpartition("/")[2][:NAME_CHARS_MAX]
