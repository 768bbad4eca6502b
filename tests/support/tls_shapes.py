"""Generates the certificates and files of a company's PKI in many shapes, both valid and invalid."""

import functools
import random
import re
import select
import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose

NAME = "server.dc1.consul"
STRICTER = ("rsa1024", "any purpose", "unfit key usage", "wrong key ID")
"""Certificates that only Go accepts (docs/reference/divergence.md)."""
_KEYS = ("p256", "p384", "p521", "rsa2048", "ed25519")
_NAMES = {
    "all": (NAME, "localhost", "127.0.0.1"),
    "upper case": (NAME.upper(), "LocalHost"),
    "wildcard": ("*.dc1.consul",),
    "wildcard too high": ("*.consul",),
    "partial wildcard": ("ser*.dc1.consul", "local*"),
    "address": ("127.0.0.1",),
    "other": ("server.dc2.consul", "127.0.0.2"),
    "common name": (),
}
_PURPOSES = {
    "server only": [Purpose.SERVER_AUTH],
    "client only": [Purpose.CLIENT_AUTH],
    "any purpose": [Purpose.ANY_EXTENDED_KEY_USAGE],
}
_DAYS = {"expired": (-9, -2), "future": (2, 9)}
_CHOICES: dict[str, tuple[float, tuple[Any, ...]]] = {
    "depth": (1, (0, 1, 1, 2)),
    "trusted": (1, ("root", "root", "issuer", "issuer", "all", "leaves", "stranger", "renewed", "namesake")),
    "sent": (0.5, ("leaf", "with root", "reversed", "extra", "cross-signed")),
    "text": (0.8, ("comments", "crlf", "one line", "spaces", "no newline", "other blocks")),
    "bundle": (0.5, ("damaged", "cut", "not DER", "twice", "commented out", "only damaged")),
    "place": (0.5, ("directory", "nested", "link")),
    "ca_key": (0.5, _KEYS),
    "key": (0.7, _KEYS),
    "key_form": (0.7, (*("traditional", "mislabelled", "key first", "key last") * 3, "encrypted", "foreign")),
    "names": (0.4, tuple(_NAMES)),
    "leaf": (0.3, (*_DAYS, "server only", "client only", "bare", "critical", *STRICTER)),
    "issuer": (0.25, (*_DAYS, "server only", "not a CA", "bare", "constrained", "permitted", "critical")),
    "version": (0.5, (ssl.TLSVersion.TLSv1_2,)),
}  # fmt: skip
"""For each field of `Shape`: how often it is drawn, and from what."""


@dataclass(frozen=True)
class Shape:
    """`names` and `leaf` vary the peer's certificate. The agent's own has the same issuer and key type."""

    depth: int = 0
    """The number of intermediates."""
    trusted: str = "root"
    sent: str = "chain"
    text: str = ""
    bundle: str = ""
    place: str = "file"
    ca_key: str = "p256"
    key: str = "p256"
    key_form: str = "pkcs8"
    names: str = "all"
    leaf: str = ""
    issuer: str = ""
    version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3


def random_shape(rng: random.Random) -> Shape:
    return Shape(
        **{
            name: rng.choice(values)
            for name, (share, values) in _CHOICES.items()
            if rng.random() < share
        }
    )


class Files(NamedTuple):
    ca_file: str
    ca_path: str
    cert_file: str
    key_file: str
    bundle: str
    """The content of the CA file."""
    peer: str
    """An ordinary file with the peer's chain and key."""


class _Issued(NamedTuple):
    certificate: x509.Certificate
    key: Any

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(Encoding.PEM)


def write_files(shape: Shape, folder: Path) -> Files:
    cas: list[_Issued] = []  # from the issuer up to the root
    for level in range(shape.depth + 1):
        trait = shape.issuer if level == shape.depth else ""
        cas.insert(
            0, _issue(f"Büro CA {level}", _key(shape.ca_key, level), next(iter(cas), None), trait)
        )
    own = _issue("agent", _key(shape.key, "own"), cas[0], "", _NAMES["all"])
    peer_key = _key("rsa1024" if shape.leaf == "rsa1024" else shape.key, "peer")
    peer = _issue(NAME, peer_key, cas[0], shape.leaf, _NAMES[shape.names])
    root = cas[-1]
    stranger = _issue("stranger", _key("p256", "stranger"))
    trusted = {
        "root": [root], "issuer": cas[:1], "all": [stranger, *cas], "leaves": [own, peer],
        "stranger": [stranger], "renewed": [_issue("Büro CA 0", root.key, None, "expired"), root],
        "namesake": [_issue("Büro CA 0", stranger.key), root],
    }[shape.trusted]  # fmt: skip
    sent = {
        "chain": cas[:-1], "leaf": [], "with root": cas, "reversed": cas[::-1],
        "extra": [stranger, *cas[:-1]], "cross-signed": [*cas[:-1], _issue("Büro CA 0", root.key, stranger)],
    }[shape.sent]  # fmt: skip
    rest = b"".join(ca.pem for ca in sent)
    chain = own.pem + rest
    key = _key_pem(own.key, shape.key_form)
    both = {"key first": key + chain, "key last": chain + key}.get(shape.key_form)
    bundle = _styled(
        _bundle(b"".join(ca.pem for ca in trusted), stranger.pem, shape.bundle), shape.text
    )

    def write(name: str, content: bytes) -> str:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
        return str(folder / name)

    write("cas/another.crt", _issue("another", _key("p256", "another")).pem)
    ca_file = write(
        {"directory": "cas/ca.pem", "nested": "cas/a/b"}.get(shape.place, "ca.pem"), bundle
    )
    if shape.place == "link":
        (folder / "cas/link.pem").symlink_to(ca_file)
    return Files(
        ca_file if shape.place == "file" else "",
        "" if shape.place == "file" else str(folder / "cas"),
        write("cert.pem", _styled(both or chain, shape.text)),
        write("key.pem", _styled(both or key, shape.text)),
        bundle.decode(errors="replace"),
        write("peer.pem", peer.pem + rest + _key_pem(peer.key, "pkcs8")),
    )


def peer_context(shape: Shape, files: Files, side: int) -> ssl.SSLContext:
    """Returns a context that presents the peer's certificate, however weak, and verifies nothing."""
    context = ssl.SSLContext(side)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = shape.version
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(files.peer)
    return context


def is_accepted_by(
    shape: Shape,
    files: Files,
    client: Callable[[int], object],
    address: tuple[str, int] = ("127.0.0.1", 0),
    *,
    repeats: bool = False,
) -> bool:
    """Serves as the peer while `client(port)` runs. Returns True if application data arrived.

    With `repeats`, the client runs again until it has connected, which it may not do during a backoff.
    """
    context = peer_context(shape, files, ssl.PROTOCOL_TLS_SERVER)
    received = b""
    context.set_alpn_protocols(["http/1.1", "h2"])
    with ThreadPoolExecutor(1) as pool, socket.create_server(address) as listener:
        running = pool.submit(client, listener.getsockname()[1])
        while repeats or not running.done():
            if not select.select([listener], [], [], 0.02)[0]:
                if repeats and running.done():
                    running.result()
                    running = pool.submit(client, listener.getsockname()[1])
                continue
            repeats = False
            with suppress(OSError), listener.accept()[0] as plain:
                plain.settimeout(30)
                if plain.recv(1, socket.MSG_PEEK) == b"\3":  # RPC announces TLS with this byte
                    plain.recv(1)
                with context.wrap_socket(plain, server_side=True) as secure:
                    received += secure.recv(65536)
                    secure.sendall(b"HTTP/1.0 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        running.result()
    return bool(received)


@functools.cache
def _key(kind: str, _owner: object) -> Any:
    if kind.startswith("rsa"):
        return rsa.generate_private_key(65537, int(kind[3:]))
    if kind == "ed25519":
        return ed25519.Ed25519PrivateKey.generate()
    return ec.generate_private_key(getattr(ec, f"SECP{kind[1:]}R1")())


def _issue(
    name: str,
    key: Any,
    issuer: _Issued | None = None,
    trait: str = "",
    hosts: tuple[str, ...] | None = None,
) -> _Issued:
    """Returns a CA, or a leaf if `hosts` are given."""
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    signer = issuer.key if issuer else key
    start, end = (datetime.now(UTC) + timedelta(days) for days in _DAYS.get(trait, (-1, 30)))
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else subject, subject, key.public_key(),
        x509.random_serial_number(),
    ).not_valid_before(start).not_valid_after(end)  # fmt: skip
    named = key if trait == "wrong key ID" else signer
    for extension in (
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(named.public_key()),
        *_extensions(trait, hosts),
    ):
        builder = builder.add_extension(
            extension, isinstance(extension, x509.UnrecognizedExtension)
        )
    digest = None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return _Issued(builder.sign(signer, digest), key)


def _extensions(trait: str, hosts: tuple[str, ...] | None) -> list[x509.ExtensionType]:
    is_ca = hosts is None and trait != "not a CA"
    found: list[x509.ExtensionType] = [x509.BasicConstraints(is_ca, None)]
    if hosts:
        names = [
            x509.IPAddress(ip_address(h)) if h[0].isdigit() else x509.DNSName(h) for h in hosts
        ]
        found.append(x509.SubjectAlternativeName(names))
    if trait != "bare":
        signs = trait != "unfit key usage"
        found.append(x509.KeyUsage(signs, True, False, False, False, is_ca, is_ca, False, False))
        found.append(
            x509.ExtendedKeyUsage(_PURPOSES.get(trait, [Purpose.SERVER_AUTH, Purpose.CLIENT_AUTH]))
        )
    if domains := {"constrained": ["example"], "permitted": ["consul", "localhost"]}.get(trait):
        found.append(x509.NameConstraints(list(map(x509.DNSName, domains)), None))
    if trait == "critical":
        found.append(
            x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\5\0")
        )
    return found


def _key_pem(key: Any, form: str) -> bytes:
    key = _key("p256", "stranger") if form == "foreign" else key
    is_old = form in ("traditional", "mislabelled") and not isinstance(
        key, ed25519.Ed25519PrivateKey
    )
    pem: bytes = key.private_bytes(
        Encoding.PEM,
        PrivateFormat.TraditionalOpenSSL if is_old else PrivateFormat.PKCS8,
        BestAvailableEncryption(b"secret") if form == "encrypted" else NoEncryption(),
    )
    if form == "mislabelled":
        return re.sub(rb"(EC |RSA )?PRIVATE", b"PRIVATE" if is_old else b"RSA PRIVATE", pem)
    return pem


def _bundle(pem: bytes, other: bytes, kind: str) -> bytes:
    damaged = other[:99] + b"\xff!" + other[101:]
    return {
        "": pem,
        "damaged": damaged + pem,
        "only damaged": damaged,
        "cut": other[:200] + b"\n" + pem + other[:200],
        "not DER": b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n" + pem,
        "twice": pem + pem,
        "commented out": pem.replace(b"-----BEGIN", b"# -----BEGIN") + other,
    }[kind]


def _styled(pem: bytes, style: str) -> bytes:
    parameters = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
    return {
        "": pem,
        "comments": re.sub(
            rb"(?m)^(?=-----BEGIN)", "# Főtanúsítvány\n".encode() + b"B\xfcro: 1\n\n", pem
        ),
        "crlf": pem.replace(b"\n", b"\r\n"),
        "one line": re.sub(rb"(?<!-)\n(?!-)", b"", pem),
        "spaces": pem.replace(b"\n", b" \t\n"),
        "no newline": pem.rstrip(),
        "other blocks": parameters + pem,
    }[style]
