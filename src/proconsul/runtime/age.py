"""Encrypts files to public keys in the age format (https://age-encryption.org/v1), with pyrage.

Keys are those of `age-keygen`, or SSH keys. Passphrases and plugins are not supported. All calls block, and
load the library. No error quotes a key, since a private one may have been given by mistake.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import IO, Any

lazy import pyrage
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives import serialization

from proconsul.util.errors import ProconsulError

_HEADERS = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")
_PEM = "-----BEGIN "


class AgeError(ProconsulError):
    """A key is invalid or wrong, or a file is damaged."""


def is_encrypted(file: IO[bytes]) -> bool:
    """Returns True if a binary or armored age file begins at the current position. It seeks back there."""
    position = file.tell()
    start = file.read(max(map(len, _HEADERS)))
    file.seek(position)
    return start.startswith(_HEADERS)


def is_private_key(text: str) -> bool:
    """Returns True if the string seems to contain a private key, so that no message may quote it."""
    return "AGE-SECRET-KEY-" in text.upper() or _PEM in text


def key_lines(text: str) -> list[str]:
    """Returns the lines of a file of keys, without comments and empty lines."""
    return [line for line in map(str.strip, text.splitlines()) if line and line[0] != "#"]


@contextmanager
def _panic_as(message: str) -> Iterator[None]:
    """Turns a panic of the library into an `AgeError`. No `except Exception` would catch it."""
    try:
        yield
    except BaseException as error:
        if type(error).__name__ != "PanicException":  # PyO3 does not export the class
            raise
        raise AgeError(message) from None


class AgeRecipients:
    """Public keys. Any one of their private keys can decrypt a file."""

    def __init__(self, keys: Iterable[str]) -> None:
        """Raises `AgeError` if there is no key, or an invalid one."""
        self._keys = [_recipient(key.strip(), number) for number, key in enumerate(keys, 1)]
        if not self._keys:
            raise AgeError("there is no public key")

    def encrypt(self, source: IO[bytes], target: IO[bytes]) -> None:
        """Encrypts the rest of `source` into a buffered file. Raises `AgeError` and `OSError`."""
        writer = _CheckedWriter(target)
        try:
            with _panic_as("a public key is damaged"):
                pyrage.encrypt_io(source, writer, self._keys)
        except pyrage.EncryptError as error:
            raise writer.error or AgeError(str(error)) from None
        if writer.error:
            raise writer.error
        target.flush()


def _recipient(key: str, number: int) -> Any:
    if is_private_key(key):
        raise AgeError(f"key {number} is a private key")
    if "\n" in key:  # the library would take all further SSH keys for a comment
        raise AgeError(f"key {number} has several lines")
    invalid = f"key {number} is not a public X25519, ssh-ed25519 or ssh-rsa key"
    try:
        with _panic_as(invalid):
            if not key.startswith("ssh-"):
                return pyrage.x25519.Recipient.from_str(key)
            # pyrage panics if a number in an RSA key is zero, and Rust then prints a backtrace.
            serialization.load_ssh_public_key(key.encode())
            return pyrage.ssh.Recipient.from_str(key)
    except pyrage.RecipientError, ValueError, UnsupportedAlgorithm:
        raise AgeError(invalid) from None


class _CheckedWriter:
    """Records a failed write, because pyrage ignores the failure of its last one."""

    def __init__(self, target: IO[bytes]) -> None:
        self._target = target
        self.error: OSError | None = None

    def write(self, data: bytes) -> int:
        try:
            return self._target.write(data)
        except OSError as error:
            self.error = error
            raise

    def flush(self) -> None:
        """Does nothing, since `encrypt` flushes the file."""


class AgeIdentities:
    """Private keys, which are kept only in memory."""

    def __init__(self, text: str) -> None:
        """Parses a file of `age-keygen` with one or more keys, or an SSH key. Raises `AgeError`."""
        self._ssh_key = text.encode() if text.startswith(_PEM) else None
        try:
            if self._ssh_key:
                # Nothing checks it before, since a partly damaged key may still open the only backup.
                with _panic_as("the private SSH key is damaged"):
                    self._keys = [pyrage.ssh.Identity.from_buffer(self._ssh_key)]
            else:
                self._keys = list(map(pyrage.x25519.Identity.from_str, key_lines(text)))
        except pyrage.IdentityError:
            self._keys = []
        if not self._keys:
            raise AgeError("expected a private X25519 or SSH key without a passphrase")

    def public_keys(self) -> list[str]:
        """Returns the public key of each private one, as `AgeRecipients` takes it. Raises `AgeError`."""
        if self._ssh_key:
            return [_ssh_public_key(self._ssh_key)]
        return [str(key.to_public()) for key in self._keys]

    def decrypt(self, source: IO[bytes]) -> bytes:
        """Returns the content once all of it is authenticated. Raises `AgeError` and `OSError`."""
        try:
            with _panic_as("the key or the file is damaged"):
                return bytes(pyrage.decrypt(source.read(), self._keys))
        except pyrage.DecryptError as error:
            raise AgeError(f"the key is wrong, or the file is damaged ({error})") from None


def _ssh_public_key(private_key: bytes) -> str:
    is_openssh = private_key.startswith(f"{_PEM}OPENSSH ".encode())
    load = serialization.load_ssh_private_key if is_openssh else serialization.load_pem_private_key
    try:
        key = load(private_key, None).public_key()
        line = key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise AgeError("cannot derive the public key of the SSH key") from None
    return line.decode()
