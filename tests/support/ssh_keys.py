"""Public SSH keys for tests. Nobody needs their private keys."""

import base64

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


def wire_key(kind: str, *fields: bytes) -> str:
    """Returns `TYPE BASE64` for the fields of a key (RFC 4253, section 6.6)."""
    blob = b"".join(len(field).to_bytes(4) + field for field in (kind.encode(), *fields))
    return f"{kind} {base64.b64encode(blob).decode()}"


def ed25519_point(label: str) -> bytes:
    private = Ed25519PrivateKey.from_private_bytes(label.encode().ljust(32))
    return private.public_key().public_bytes_raw()


def public_key(label: str) -> str:
    """Returns the same key for the same label."""
    return wire_key("ssh-ed25519", ed25519_point(label))


def rsa_key(bits: int) -> str:
    return wire_key("ssh-rsa", (65537).to_bytes(3), (2**bits - 1).to_bytes(bits // 8 + 1))
