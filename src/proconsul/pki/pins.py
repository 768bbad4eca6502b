"""Identifies root certificates by their SHA-256 hashes."""

from __future__ import annotations

from collections.abc import Collection

from cryptography.hazmat.primitives import hashes, serialization

from proconsul.pki.certificates import load_certificate

_END = "-----END CERTIFICATE-----"


def pin_of(pem: str) -> bytes:
    """Returns the hash of the first certificate in `pem`. Raises `CertificateError`."""
    return load_certificate(pem).fingerprint(hashes.SHA256())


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
