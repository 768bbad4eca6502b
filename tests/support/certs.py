"""Certificate authorities and agents' certificates for tests. Each is created once and written to files."""

import base64
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Literal

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from proconsul.domain.federation.server_names import server_name
from proconsul.util.defaults import DOMAIN


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """Paths of a certificate, its key and the CA that signed it."""

    ca: str
    certificate: str
    key: str


class TestAuthority:
    """A CA like that of `tls ca create`, with its files in `directory`."""

    __test__ = False  # the name is not pytest's

    def __init__(self, directory: Path, name: str = "ca") -> None:
        self._directory = directory
        self._name = name
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Test {name}")])
        now = datetime.now(UTC)
        certificate = (
            x509.CertificateBuilder()
            .subject_name(self._subject)
            .issuer_name(self._subject)
            .public_key(self._key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=365))
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(self._key, hashes.SHA256())
        )
        self.ca_file = self._write(f"{name}.pem", _pem(certificate))

    def server(self, node: str, datacenter: str, *, expired: bool = False) -> CertificateFiles:
        """Creates a certificate like `tls cert create -server -dc DATACENTER -node NODE`."""
        names = (
            server_name(datacenter, DOMAIN, node),
            server_name(datacenter, DOMAIN),
            "localhost",
        )
        return self.issue(f"{datacenter}-{node}", names, expired=expired)

    def client(self, datacenter: str) -> CertificateFiles:
        """Creates a certificate like `tls cert create -client -dc DATACENTER`."""
        return self.issue(f"{datacenter}-client", (f"client.{datacenter}.consul", "localhost"))

    def issue(self, name: str, names: Sequence[str], *, expired: bool = False) -> CertificateFiles:
        """Creates a certificate with these SANs, for servers and clients of TLS."""
        key = ec.generate_private_key(ec.SECP256R1())
        end = datetime.now(UTC) + timedelta(hours=-1 if expired else 24)
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0])]))
            .issuer_name(self._subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(end - timedelta(days=2))
            .not_valid_after(end)
            .add_extension(
                x509.SubjectAlternativeName([_san(item) for item in names]),
                critical=False,
            )
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        private = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        stem = f"{self._name}-{name}{'-expired' if expired else ''}"
        return CertificateFiles(
            self.ca_file,
            self._write(f"{stem}.pem", _pem(certificate)),
            self._write(f"{stem}-key.pem", private.decode()),
        )

    def _write(self, name: str, text: str) -> str:
        path = self._directory / name
        path.touch(mode=0o600)
        path.write_text(text, encoding="ascii")
        return str(path)


def _san(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _der(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    if len(content) < 128:
        return bytes((tag, len(content))) + content
    width = (len(content).bit_length() + 7) // 8
    return bytes((tag, 0x80 | width)) + len(content).to_bytes(width, "big") + content


def _der_integer(number: int) -> bytes:
    return _der(0x02, number.to_bytes(number.bit_length() // 8 + 1, "big"))


def diffie_hellman_pem(label: Literal["CERTIFICATE", "CERTIFICATE REQUEST", "PRIVATE KEY"]) -> str:
    """Returns an object whose key takes seconds to load, because its prime is tested. It is not signed."""
    sequence = partial(_der, 0x30)
    zero = _der_integer(0)
    four = _der_integer(4)
    group = sequence(_der_integer(2**4423 - 1), _der_integer(5))
    algorithm = sequence(_der(0x06, bytes.fromhex("2a864886f70d010301")), group)
    public = sequence(algorithm, _der(0x03, b"\x00", four))
    ecdsa = sequence(_der(0x06, bytes.fromhex("2a8648ce3d040302")))
    signature = _der(0x03, b"\x00")
    validity = sequence(*[_der(0x17, b"400101000000Z")] * 2)
    name = sequence()
    fields = {
        "CERTIFICATE": (sequence(four, ecdsa, name, validity, name, public), ecdsa, signature),
        "CERTIFICATE REQUEST": (sequence(zero, name, public, _der(0xA0)), ecdsa, signature),
        "PRIVATE KEY": (zero, algorithm, _der(0x04, four)),
    }
    text = base64.encodebytes(sequence(*fields[label])).decode()
    return f"-----BEGIN {label}-----\n{text}-----END {label}-----\n"


def costly_hello(server_name: str = "localhost") -> bytes:
    """Returns the first message of a TLS client that requests the most expensive curve."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_ecdh_curve("secp521r1")
    sent = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=server_name).do_handshake()
    return sent.read()
