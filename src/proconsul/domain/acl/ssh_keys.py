"""Reads public SSH keys, as OpenSSH and PuTTY (RFC 4716) save them. This module does no I/O.

Everywhere else, a key is the string `TYPE BASE64`, without a comment. No message repeats the input, which may
be a private key.
"""

import base64
import hashlib
import re
from collections.abc import Iterator

lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
lazy from cryptography.hazmat.primitives.serialization import load_ssh_public_key

from proconsul.domain.errors import DomainError

KEY_TYPES = (
    "ssh-ed25519",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
    "ssh-rsa",
)
KEYS_MAX = 10
RSA_BITS_MIN = 2048
RSA_BITS_MAX = 16384
"""OpenSSH has the same limit."""

_BEGIN = "---- BEGIN SSH2 PUBLIC KEY ----"
_END = "---- END SSH2 PUBLIC KEY ----"
_PRIVATE = re.compile(r"^\W*(BEGIN [A-Z0-9 ]*PRIVATE KEY|PuTTY-User-Key-File-)", re.MULTILINE)
_KEY = re.compile(r"(?P<type>(ssh|ecdsa|sk)-[a-z0-9@.-]{1,60})\s+(?P<data>AAAA\S*)")
"""The data begins with the length of the type's name in four bytes, of which three are zero."""
_DAMAGED = "is damaged or incomplete: ask for the file itself, since mail may break its lines"
_NEW_KEY = "create another with `ssh-keygen -t ed25519`"


class SshKeyError(DomainError):
    """A text is no usable public key. The message says why."""


def read_public_keys(text: str) -> tuple[str, ...]:
    """Returns the distinct keys of a file, sorted. Raises `SshKeyError` if any of them is unusable."""
    if _PRIVATE.search(text):
        raise SshKeyError(
            "this is a PRIVATE key, which must stay with its owner. Give the file that ends with .pub, or"
            ' the one from PuTTYgen\'s "Save public key"'
        )
    keys = set[str]()
    lines = enumerate((line.strip().lstrip("\ufeff") for line in text.split("\n")), 1)
    for number, line in lines:
        try:
            if line == _BEGIN:
                keys.add(_read_block(line for _, line in lines))
            elif line and not line.startswith("#"):
                keys.add(_read_line(line))
        except SshKeyError as error:
            raise SshKeyError(f"line {number} {error}") from None
        if len(keys) > KEYS_MAX:
            raise SshKeyError(f"a person can have at most {KEYS_MAX} keys")
    if not keys:
        raise SshKeyError("there is no key in it")
    return tuple(sorted(keys))


def key_of_blob(blob: bytes) -> str:
    """Returns the key that has this encoding on the wire (RFC 4253, section 6.6). It checks nothing."""
    name = blob[4 : 4 + int.from_bytes(blob[:4])].decode(errors="replace")
    return f"{name} {base64.b64encode(blob).decode()}"


def fingerprint(key: str) -> str:
    """Returns what `ssh-keygen -l` prints for a valid key, such as `SHA256:47DEQ...`."""
    digest = hashlib.sha256(base64.b64decode(key.split()[1])).digest()
    return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")


def is_usable(key: str) -> bool:
    """Returns True for a key exactly as `read_public_keys` returns it."""
    try:
        return read_public_keys(key) == (key,)
    except SshKeyError:
        return False


def _read_line(line: str) -> str:
    """Reads OpenSSH's format, which is `TYPE BASE64 COMMENT`."""
    found = _KEY.search(line)
    if not found:
        raise SshKeyError("is no public SSH key: give a file such as id_ed25519.pub")
    if found.start():
        raise SshKeyError(
            "has options or other text before its key. The entrance would not obey them, so remove them"
        )
    key = _checked(found["data"])
    if key.split()[0] != found["type"]:
        raise SshKeyError(_DAMAGED)
    if _KEY.search(line, found.end()):  # As after `cat` of files without a final line break.
        raise SshKeyError("has several keys: give each a line of its own")
    return key


def _read_block(lines: Iterator[str]) -> str:
    """Reads the format of RFC 4716, from after its first line. A backslash continues a header."""
    data: list[str] = []
    continues_header = False
    for line in lines:
        if line == _END:
            return _checked("".join(data))
        if continues_header or ":" in line:
            continues_header = line.endswith("\\")
        else:
            data.append(line)
    raise SshKeyError(_DAMAGED)


def _checked(data: str) -> str:
    try:
        key = key_of_blob(base64.b64decode(data, validate=True))
    except ValueError:
        raise SshKeyError(_DAMAGED) from None
    kind = key.partition(" ")[0]
    if "-cert-" in kind:
        raise SshKeyError("is a certificate: give the plain public key")
    if kind == "ssh-dss":
        raise SshKeyError(f"is a DSA key, which is too weak: {_NEW_KEY}")
    if kind not in KEY_TYPES:
        raise SshKeyError(f"is damaged, or a key of an unsupported type: {_NEW_KEY}")
    try:
        public = load_ssh_public_key(key.encode())
    except ValueError, UnsupportedAlgorithm, NotImplementedError:
        raise SshKeyError(_DAMAGED) from None
    if isinstance(public, RSAPublicKey) and not RSA_BITS_MIN <= public.key_size <= RSA_BITS_MAX:
        raise SshKeyError(
            f"is an RSA key of {public.key_size} bits, but needs {RSA_BITS_MIN} to {RSA_BITS_MAX}:"
            f" {_NEW_KEY}"
        )
    return key
