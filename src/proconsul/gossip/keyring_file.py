"""Saves an agent's gossip keys between starts (`agent/keyring.go`, Serf's `KeyringFile`).

`serf/local.keyring` and `serf/remote.keyring` contain a JSON list of base64 keys, the primary first. Consul
and proconsul can read each other's files. The file has priority over `encrypt`, since after a rotation most
configurations still contain the old key. If an agent was away during a rotation, it is the reverse: the file
is old, and `encrypt` has been corrected. To distinguish the cases, a digest of `encrypt` is saved together
with the file. Only an `encrypt` that has changed since then is tried when members do not accept the file's
keys. Without a digest, as with Consul's files, `encrypt` counts as old, since a removed key may be known to
others.
"""

import hashlib
import json
import logging
import os
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Sequence
from pathlib import Path

from proconsul.runtime import portable, regular_file
from proconsul.runtime.atomic_file import make_directory, sync_directory
from proconsul.util.errors import ConfigError, ProconsulError
from proconsul.wire.memberlist_crypto import Keyring

log = logging.getLogger("proconsul.agent")

# Paths in the data directory.
LAN_FILE = "serf/local.keyring"
WAN_FILE = "serf/remote.keyring"

FILE_BYTES_MAX = 64 * 1024


class KeyringFileError(ProconsulError):
    """The keys could not be saved. The message is Consul's."""


def load(path: Path, key: bytes | None, pool: str, *, is_managed: bool = False) -> Keyring | None:
    """Returns the keys in the file, or `key` if there is no file yet, which `keep` creates later.

    Returns None without a file and a key, so that gossip is not encrypted. A managed agent gets new keys
    from its servers, so its old `key` is not worth a warning. Raises `ConfigError`.
    """
    if not path.exists():
        return Keyring(key) if key is not None else None
    keyring = _read(path)
    is_newer = newer_key(path, key, keyring) is not None
    if key is not None and key not in keyring.keys and (is_newer or not is_managed):
        log.warning(
            "keyring doesn't include key provided with -encrypt, using keyring: keyring=%s; %s",
            pool,
            "if no member understands its keys, encrypt is tried"
            if is_newer
            else f"if this agent cannot join, remove {path} and start it again",
        )
    return keyring


def newer_key(path: Path, key: bytes | None, keyring: Keyring | None) -> bytes | None:
    """Returns the key in `encrypt` if it was changed after the file was saved and the file lacks it."""
    if key is None or keyring is None or key in keyring.keys:
        return None
    try:
        is_newer = _digest_file(path).read_text() != _digest(key)
    except OSError, ValueError:
        is_newer = False
    return key if is_newer else None


def _digest_file(path: Path) -> Path:
    return path.with_name(path.name + ".encrypt")


def _digest(key: bytes) -> str:
    return hashlib.sha256(key).hexdigest()


def _read(path: Path) -> Keyring:
    try:
        data = regular_file.read(path)
    except OSError as error:
        raise ConfigError(
            f"Failed to configure keyring: open {path}: {error.strerror}; make it readable, or set "
            "disable_keyring_file"
        ) from error
    try:
        return decode(data)
    except ConfigError as error:
        raise ConfigError(
            f"Failed to configure keyring: {path}: {error}; restore the file, or remove it so that "
            "it is created again from encrypt"
        ) from error


def keep(path: Path, keys: Sequence[bytes], encrypt: bytes | None = None) -> None:
    """Creates the file with keys that a member has accepted, unless it exists. Logs a failure."""
    try:
        if not path.exists():
            save(path, keys, encrypt)
        elif encrypt and not _digest_file(path).exists() and _read(path).keys == list(keys):
            _write(_digest_file(path), _digest(encrypt))
    except (KeyringFileError, ConfigError) as error:
        log.error("gossip keys could not be saved: %s", error)


def decode(data: bytes) -> Keyring:
    """Parses the content of a file. Raises `ConfigError`, which never contains a key."""
    if len(data) > FILE_BYTES_MAX:
        raise ConfigError(f"keyring of more than {FILE_BYTES_MAX} bytes")
    try:
        texts = json.loads(data)
    except ValueError, RecursionError:
        raise ConfigError("not JSON") from None
    if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
        raise ConfigError("not a JSON list of keys")
    if not texts:
        raise ConfigError("no keys present in keyring")
    try:
        keys = [b64decode(text, validate=True) for text in texts]
    except Base64Error, ValueError:
        raise ConfigError("illegal base64 data in a key") from None
    return Keyring(keys[0], tuple(keys[1:]))


def save(path: Path, keys: Sequence[bytes], encrypt: bytes | None = None) -> None:
    """Replaces the whole file durably, readable only by its owner. `encrypt` is the configuration's key.

    Raises `KeyringFileError`.
    """
    # The digest marks `encrypt` as old. It is written before the file loses that key, and after the file
    # gains it. A crash between the two writes then neither restores a removed key nor loses a new one.
    if encrypt is not None and encrypt not in keys:
        _write(_digest_file(path), _digest(encrypt))
    _write(path, json.dumps([b64encode(key).decode() for key in keys], indent=2))
    if encrypt is not None and encrypt in keys:
        _write(_digest_file(path), _digest(encrypt))


def _write(path: Path, text: str) -> None:
    temporary = path.with_name(path.name + ".new")
    try:
        make_directory(path.parent)
        temporary.unlink(missing_ok=True)
        handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(handle, "wb") as file:
            file.write(text.encode())
            file.flush()
            portable.sync_file(file.fileno())
        temporary.replace(path)
        sync_directory(path.parent)
    except OSError as error:
        raise KeyringFileError(f"Failed to write keyring file: {error}") from error
