"""Reads certificates and keys, and builds every trust store and `SSLContext` of the program.

Operators made their files for Go, so this follows `encoding/pem`, `x509.CertPool` and `tls.X509KeyPair`:

- Every certificate of a bundle is a trust anchor, also an issuing CA without its root.
- Text between PEM blocks, blocks of other types and damaged blocks are skipped.
- The files of a directory may have any names.
- Only subject alternative names identify a host. The common name does not.

The functions block, and raise `ConfigError`. `net.tls_config` decides what is verified between agents.
"""

import base64
import functools
import os
import re
import ssl
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from proconsul.net.curves import limit_curves
from proconsul.net.host_names import require_matching_name
from proconsul.runtime import portable, text_file
from proconsul.util.errors import ConfigError

_SYSTEM_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_SYSTEM_DIRECTORIES = "/etc/ssl/certs:/etc/pki/tls/certs"
_BLOCK = r"(?m)^\ufeff?-----BEGIN ([A-Z0-9 ]+)-----[ \t\r]*\n([A-Za-z0-9+/=\s]*+)-----END \1-----"
_KEY_LABELS = ("PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY")
_TRUSTED_FOR_SERVERS = bytes.fromhex("300c300a06082b06010505070301")
"""What `openssl x509 -addtrust serverAuth` appends to a certificate, which makes it a trust anchor."""
_NO_PEM = "no complete PEM block was found. Is the file empty, damaged, or still being written?"
_REASONS = {
    None: "the certificate or the key is damaged",
    "KEY_VALUES_MISMATCH": "the key does not belong to the certificate",
    "NO_CERTIFICATE_ASSIGNED": "the key does not belong to the certificate",
    "EE_KEY_TOO_SMALL": "the key is too short. Use ECDSA, or RSA with at least 2048 bits",
}


def client_context(
    authorities: Iterable[str] | None = None,
    *,
    verify: bool = True,
    check_name: bool = True,
    curves: Sequence[str] = (),
) -> ssl.SSLContext:
    """Returns a context for dialling that trusts these PEM bundles, or the system's for None."""
    context = _new_context(ssl.PROTOCOL_TLS_CLIENT, curves)
    context.check_hostname = False
    if verify and check_name:
        require_matching_name(context)
    context.verify_mode = ssl.CERT_REQUIRED if verify else ssl.CERT_NONE
    if verify:
        _trust(context, system_authorities() if authorities is None else authorities)
    return context


def server_context(
    authorities: Iterable[str], *, verify: bool, curves: Sequence[str] = ()
) -> ssl.SSLContext:
    """Returns a context for accepting. With `verify`, clients need a certificate under these bundles."""
    context = _new_context(ssl.PROTOCOL_TLS_SERVER, curves)
    if verify:
        context.verify_mode = ssl.CERT_REQUIRED
        _trust(context, authorities)
    return context


def _new_context(protocol: int, curves: Sequence[str]) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    if curves:
        limit_curves(context, curves)
    return context


def _trust(context: ssl.SSLContext, authorities: Iterable[str]) -> None:
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    for bundle in authorities:
        if not _add(context, bundle):
            raise ConfigError(f"cannot use CA certificate: {_NO_PEM}")


def _add(context: ssl.SSLContext, bundle: str) -> list[bytes]:
    """Trusts the intact certificates of a bundle, and returns them in DER."""
    added = []
    for certificate in dict.fromkeys(_blocks(bundle, "CERTIFICATE")):
        with suppress(ssl.SSLError, ValueError):
            context.load_verify_locations(cadata=certificate)
            added.append(certificate)
    return added


def _intact(bundle: str) -> str:
    certificates = _add(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), bundle)
    return "".join(_encode("CERTIFICATE", certificate) for certificate in certificates)


def read_authorities(
    file: str, directory: str = "", settings: tuple[str, str] = ("ca_file", "ca_path")
) -> list[str]:
    """Returns a clean PEM bundle for the file, or else for each file below the directory.

    The list is empty only if neither is given. `settings` are their names in errors.
    """
    if not (file or directory):
        return []
    setting = settings[0] if file else settings[1]
    paths = [file] if file else sorted(filter(os.path.isfile, Path(directory).rglob("*")))
    if not paths:
        raise ConfigError(f"{setting}: {directory} is empty, or not a directory that may be read")
    bundles = []
    for path in paths:
        bundles.append(_intact(_read(path, setting)))
        if not bundles[-1]:
            raise ConfigError(f"cannot use {setting} {path}: {_NO_PEM}")
    return bundles


def system_file() -> str:
    """Returns the path of the system's bundle of CAs, or ""."""
    return os.environ.get("SSL_CERT_FILE") or next(filter(os.path.isfile, _SYSTEM_FILES), "")


def system_authorities() -> list[str]:
    """Returns the system's CAs in one bundle, if any. SSL_CERT_FILE and SSL_CERT_DIR override the paths."""
    paths = [Path(system_file())]
    directories = os.environ.get("SSL_CERT_DIR") or _SYSTEM_DIRECTORIES
    for directory in filter(None, directories.split(":")):
        with suppress(OSError):
            paths += sorted(Path(directory).iterdir())
    texts = []
    for path in filter(os.path.isfile, paths):
        with suppress(ConfigError):
            texts.append(_read(path, ""))
    bundle = _intact("\n".join(texts))
    return [bundle] if bundle else []


def authorities_file(authorities: Iterable[str]) -> str:
    """Returns the path of a trust store, for libraries that accept no context. It may be empty."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    certificates = _add(context, "\n".join(authorities))
    # OpenSSL does not check the dates of an intermediate that a file marks as trusted
    for fields, der in zip(context.get_ca_certs(), context.get_ca_certs(True), strict=True):
        start, end = (
            ssl.cert_time_to_seconds(str(fields[key])) for key in ("notBefore", "notAfter")
        )
        if not start <= time.time() <= end:
            certificates = [other for other in certificates if other != der]
    text = "".join(
        _encode("TRUSTED CERTIFICATE", der + _TRUSTED_FOR_SERVERS) for der in certificates
    )
    return _lasting_file(text)[0]


@functools.cache
def _lasting_file(text: str) -> tuple[str, ExitStack]:
    """The cache keeps the file open, because libraries read it again for each connection."""
    owner = ExitStack()
    return owner.enter_context(portable.private_path(text.encode())), owner


def read_pair(
    cert_file: str, key_file: str, settings: tuple[str, str] = ("cert_file", "key_file")
) -> tuple[str, str]:
    """Returns a certificate chain and its matching key as clean PEM. Both may be in one file."""
    chain = _read(cert_file, settings[0])
    key = _read(key_file, settings[1])
    what = f"{settings[0]} {cert_file}, {settings[1]} {key_file}"
    return load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), chain, key, what)


def load_pair(
    context: ssl.SSLContext, cert_pem: str, key_pem: str, what: str = "certificate"
) -> tuple[str, str]:
    """Makes `context` present this chain, and returns it and the key as clean PEM. Errors name `what`."""
    chain = "".join(_encode("CERTIFICATE", der) for der in _blocks(cert_pem, "CERTIFICATE"))
    key = next(_blocks(key_pem, *_KEY_LABELS), b"")
    if not key and "ENCRYPTED" in key_pem:
        raise ConfigError(
            f"cannot use {what}: the key is encrypted. Decrypt it with `openssl pkey`"
        )
    if not (chain and key):
        raise ConfigError(f"cannot use {what}: {_NO_PEM}")
    key_pem = _encode(_key_label(key), key)
    # Python loads chains only from files
    with portable.private_path((chain + key_pem).encode()) as path:
        try:
            context.load_cert_chain(path, password="")
        except ssl.SSLError as error:
            reason = _REASONS.get(error.reason, error.reason)
            raise ConfigError(f"cannot use {what}: {reason}") from error
    return chain, key_pem


def _key_label(key: bytes) -> str:
    """Returns the label that fits a key's encoding. Go ignores the label, so files may have a wrong one."""
    # The version is followed by an integer in PKCS #1, by octets in SEC 1 and by a sequence in PKCS #8
    if b"\x02\x01\x00\x02" in key[:8]:
        return "RSA PRIVATE KEY"
    return "EC PRIVATE KEY" if b"\x02\x01\x01\x04" in key[:8] else "PRIVATE KEY"


def _blocks(text: str, *labels: str) -> Iterator[bytes]:
    for block in re.finditer(_BLOCK, text):
        if block[1] in labels:
            with suppress(ValueError):
                yield base64.b64decode(block[2])


def _encode(label: str, content: bytes) -> str:
    text = base64.b64encode(content).decode()
    lines = "".join(f"{text[start : start + 64]}\n" for start in range(0, len(text), 64))
    return f"-----BEGIN {label}-----\n{lines}-----END {label}-----\n"


def _read(path: str | Path, setting: str) -> str:
    try:
        return text_file.read(path, lossy=True).replace("\r", "\n")
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", error)
        raise ConfigError(f"{setting}: cannot read {path}: {reason}") from error
