"""AES-GCM for memberlist's packets and streams, and the keyring.

The layout is: version byte, 12-byte nonce, and ciphertext with a 16-byte tag. Version 0 (protocol version 1)
pads the plaintext with PKCS#7, version 1 does not. For streams, the 5-byte header is authenticated, too.
"""

import hashlib
import hmac
from collections.abc import Sequence
from typing import override

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proconsul.util.errors import ConfigError, WireError
from proconsul.util.steps import Steps, run_to_completion

NONCE_BYTES = 12
_TAG_BYTES = 16
_BLOCK_BYTES = 16
_VERSION_MAX = 1
_KEYS_MAX = 64
_SINGLE_STEP_BYTES = 32 << 10
"""Up to this size, all keys are tried in one step."""
NO_KEY_FITS = "No installed keys could decrypt the message"
"""The error of a member with other keys. The message is memberlist's."""


def overhead_bytes(version: int) -> int:
    """Returns how many bytes encryption adds to a message at most."""
    return 45 if version == 0 else 29


def sealed_bytes(version: int, size: int) -> int:
    """Returns the exact size after encrypting `size` bytes."""
    padding = _BLOCK_BYTES - size % _BLOCK_BYTES if version == 0 else 0
    return 1 + NONCE_BYTES + size + padding + _TAG_BYTES


class Keyring:
    """The cluster's gossip keys. The first one encrypts. To decrypt, all are tried in order."""

    __slots__ = ("_ring",)

    def __init__(self, primary: bytes, others: tuple[bytes, ...] = ()) -> None:
        """Keys have 16, 24 or 32 bytes. Raises `ConfigError`."""
        self._ring: list[tuple[bytes, AESGCM]] = []
        self.add(primary)
        for key in others:
            self.add(key)

    @override
    def __repr__(self) -> str:
        return f"<Keyring of {len(self._ring)} keys>"

    @property
    def primary(self) -> bytes:
        """The key that encrypts."""
        return self._ring[0][0]

    @property
    def keys(self) -> list[bytes]:
        """All keys, the primary first."""
        return [key for key, _ in self._ring]

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """Short hashes of `keys`, which may be shown."""
        return tuple(hashlib.sha256(b"gossip key " + key).hexdigest()[:12] for key in self.keys)

    def add(self, key: bytes) -> None:
        """Adds a key. An existing one keeps its place. Raises `ConfigError`."""
        if len(key) not in {16, 24, 32}:
            raise ConfigError("key size must be 16, 24 or 32 bytes")
        if self._index(key) is not None:
            return
        if len(self._ring) >= _KEYS_MAX:
            raise ConfigError(f"more than {_KEYS_MAX} keys in the keyring")
        self._ring.append((key, AESGCM(key)))

    def use(self, key: bytes) -> None:
        """Makes an installed key the primary. Raises `ConfigError`."""
        index = self._index(key)
        if index is None:
            raise ConfigError("Requested key is not in the keyring")
        self._ring.insert(0, self._ring.pop(index))

    def remove(self, key: bytes) -> None:
        """Removes a key, but not the primary. Unknown keys are ignored. Raises `ConfigError`."""
        index = self._index(key)
        if index == 0:
            raise ConfigError("Removing the primary key is not allowed")
        if index is not None:
            del self._ring[index]

    def replace(self, keys: Sequence[bytes]) -> None:
        """Replaces all keys. The first one becomes the primary key. Raises `ConfigError`."""
        self._ring = []
        for key in keys:
            self.add(key)

    def seal(self, plain: bytes, version: int, nonce: bytes, header: bytes = b"") -> bytes:
        """Encrypts with the primary key. A nonce (12 random bytes) must never be used twice."""
        if version == 0:
            padding = _BLOCK_BYTES - len(plain) % _BLOCK_BYTES
            plain += bytes((padding,)) * padding
        sealed = self._ring[0][1].encrypt(nonce, plain, header or None)
        return bytes((version,)) + nonce + sealed

    def open(self, sealed: bytes, header: bytes = b"") -> bytes:
        """Decrypts with the first key that fits. Raises `WireError`, which reveals nothing else."""
        return run_to_completion(self.open_steps(memoryview(sealed), header))

    def open_steps(self, sealed: memoryview, header: bytes) -> Steps[bytes]:
        """Does the same as `open`, one key in each step, because anybody may send megabytes of noise."""
        version = _version_of(sealed)
        nonce = sealed[1 : 1 + NONCE_BYTES]
        ciphertext = sealed[1 + NONCE_BYTES :]
        for _, cipher in self._ring.copy():
            if len(sealed) > _SINGLE_STEP_BYTES:
                yield
            try:
                plain = cipher.decrypt(nonce, ciphertext, header or None)
            except InvalidTag:
                continue
            return _unpad(plain) if version == 0 else plain
        raise WireError(NO_KEY_FITS)

    def _index(self, key: bytes) -> int | None:
        for index, (known, _) in enumerate(self._ring):
            if hmac.compare_digest(known, key):
                return index
        return None


def _version_of(sealed: memoryview) -> int:
    """Returns the version of encrypted bytes. Raises `WireError` if it is unknown or they are too short."""
    if not sealed:
        raise WireError("Cannot decrypt empty payload")
    version = sealed[0]
    if version > _VERSION_MAX:
        raise WireError(f"Unsupported encryption version {version}")
    if len(sealed) < sealed_bytes(version, 0):
        raise WireError(f"Payload is too small to decrypt: {len(sealed)}")
    return version


def _unpad(plain: bytes) -> bytes:
    size = plain[-1] if plain else 0
    if not 1 <= size <= _BLOCK_BYTES or size > len(plain):
        raise WireError("malformed padding")
    return plain[:-size]
