"""The key by which people's SSH clients recognise this entrance. Each machine has its own."""

from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from proconsul.domain.acl import ssh_keys
from proconsul.runtime import atomic_file, regular_file
from proconsul.util.command_errors import CommandError


def create(path: Path) -> None:
    """Writes a new Ed25519 key in OpenSSH's format, which only its owner can read. Raises `OSError`."""
    encoded = Ed25519PrivateKey.generate().private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.OpenSSH,
        serialization.NoEncryption(),
    )
    atomic_file.write(path, encoded.decode())


def fingerprint(path: Path) -> str:
    """Returns the fingerprint as OpenSSH and PuTTY show it. Raises `CommandError` and `OSError`."""
    try:
        key = serialization.load_ssh_private_key(regular_file.read(path), password=None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        key = None
    if not isinstance(key, Ed25519PrivateKey):
        raise CommandError(
            f"{path} is not an Ed25519 private key without a passphrase. Restore it, or delete it and run"
            " `proconsul setup` for a new one, which everybody's SSH client will warn about"
        )
    line = key.public_key().public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    )
    return ssh_keys.fingerprint(line.decode())
