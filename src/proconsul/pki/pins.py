"""Identifies root certificates by their SHA-256 hashes.

A renewed root names its predecessor's hash in its subject, so invitations stay valid. A renewal cannot wait
for them to expire, since an autoscaling group always has one. An operator's rotation names no predecessor and
voids them, so `tls ca rotate` never merely follows a renewal.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from proconsul.pki.certificates import load_certificate

_END = "-----END CERTIFICATE-----"


def pin_of(pem: str) -> bytes:
    """Returns the hash of the first certificate in `pem`. Raises `CertificateError`."""
    return load_certificate(pem).fingerprint(hashes.SHA256())


def renewed_pin(pem: str) -> bytes | None:
    """Returns the hash of the root that this one has renewed, or None if an operator has asked for it."""
    found = load_certificate(pem).subject.get_attributes_for_oid(NameOID.DN_QUALIFIER)
    with suppress(ValueError):
        return bytes.fromhex(str(found[0].value)) if found else None
    return None


def invitation_pins(roots: Iterable[str]) -> Iterator[bytes]:
    """Yields the hashes with which an invitation is valid: of these roots, and of those that they renew.

    An operator may rotate because a key was stolen, and its thief could pose as a server to collect
    invitations. So that rotation voids them. A renewal has no such reason (docs/design/certificates.md).
    """
    for pem in roots:
        yield pin_of(pem)
        if renewed := renewed_pin(pem):
            yield renewed


def pinned_roots(bundle: str, pins: Collection[bytes]) -> tuple[str, ...]:
    """Returns the certificates that have one of the hashes. Raises `CertificateError`.

    They are encoded anew, so that OpenSSL trusts only the bytes that were hashed.
    """
    pems = [block + _END for block in bundle.split(_END)[:-1]]
    return tuple(
        load_certificate(pem).public_bytes(serialization.Encoding.PEM).decode()
        for pem in pems
        if pin_of(pem) in pins
    )
