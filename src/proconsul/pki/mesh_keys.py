"""Creates private keys for the mesh's certificates (`agent/connect/generate.go`)."""

import secrets

from cryptography.hazmat.primitives.asymmetric import ec, rsa

from proconsul.pki.certificates import PrivateKey

_CURVES: dict[int, type[ec.EllipticCurve]] = {
    224: ec.SECP224R1,
    256: ec.SECP256R1,
    384: ec.SECP384R1,
    521: ec.SECP521R1,
}
_PUBLIC_EXPONENT = 65537
_BASE_36 = "0123456789abcdefghijklmnopqrstuvwxyz"


def generate(key_type: str = "ec", bits: int = 256) -> PrivateKey:
    """Returns a new key. RSA takes up to several seconds, so call it on a thread.

    Raises ValueError for a type or size that `domain.mesh.ca.config` would have refused.
    """
    if key_type == "rsa":
        return rsa.generate_private_key(_PUBLIC_EXPONENT, bits)
    if key_type != "ec" or bits not in _CURVES:
        raise ValueError(f"no private key of type {key_type} with {bits} bits")
    return ec.generate_private_key(_CURVES[bits]())


def compact_id() -> str:
    """Returns eight random letters and digits, which make the name of each CA unique."""
    return "".join(secrets.choice(_BASE_36) for _ in range(8))
