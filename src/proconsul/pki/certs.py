"""Creates keys and certificates for TLS between agents, as `consul tls` does (tlsutil/generate.go).

Keys are EC P-256. As in Consul, a subject key ID is the SHA-256 of the public key's DER form. The mesh's CA,
which signs for services, is in `pki.ca`.
"""

import ipaddress
import os
import secrets
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from proconsul.pki.ca import authority_of, key_usage, new_builder
from proconsul.pki.certificates import common_name, is_authority, key_id, key_pem_of, pem_of
from proconsul.util import defaults
from proconsul.util.errors import ProconsulError


class SigningError(ProconsulError):
    """The CA or key cannot be used to sign. The message says what to do."""


class CertificateRole(Enum):
    """The purpose of a certificate. The value is the first label of its name."""

    SERVER = "server"
    CLIENT = "client"
    CLI = "cli"


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its key in PEM."""

    certificate: bytes
    key: bytes = field(repr=False)


def create_ca(
    *,
    days: int = 1825,
    name_constraints: Iterable[str] = (),
    common_name: str = "",
    uri: str = "",
    now: datetime | None = None,
) -> KeyPair:
    """Creates a self-signed CA, valid only for the DNS domains in `name_constraints`, if there are any."""
    key = ec.generate_private_key(ec.SECP256R1())
    serial = _serial()
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "proconsul"),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name or f"Consul Agent CA {serial}"),
        ]
    )
    own_id = key_id(key.public_key())
    builder = (
        new_builder(name, name, key.public_key(), serial, *_validity(days, now))
        .add_extension(key_usage(is_ca=True), critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(own_id), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(own_id, None, None), critical=False)
    )
    if uri:
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = builder.add_extension(names, critical=False)
    permitted = [x509.DNSName(domain) for domain in name_constraints]
    if permitted:
        builder = builder.add_extension(x509.NameConstraints(permitted, None), critical=True)
    return KeyPair(pem_of(builder.sign(key, hashes.SHA256())).encode(), key_pem_of(key).encode())


def create_certificate(
    ca: KeyPair,
    role: CertificateRole,
    *,
    datacenter: str = "dc1",
    domain: str = defaults.DOMAIN,
    node: str = "",
    days: int = 365,
    dns_names: Iterable[str] = (),
    ip_addresses: Iterable[str] = (),
    now: datetime | None = None,
) -> KeyPair:
    """Creates a certificate that is signed by `ca`.

    `node` adds the name `<node>.server.<datacenter>.<domain>`, with which other datacenters reach a server
    through gateways. Raises `SigningError` for an unusable CA, and ValueError for an invalid address.
    """
    issuer, issuer_key = load_ca(ca)
    key = ec.generate_private_key(ec.SECP256R1())
    name = f"{role.value}.{datacenter}.{domain}"
    sans = _alternative_names(
        role=role, name=name, node=node, dns_names=dns_names, ip_addresses=ip_addresses
    )
    subject = common_name(name)
    builder = (
        new_builder(subject, issuer.subject, key.public_key(), _serial(), *_validity(days, now))
        .add_extension(key_usage(is_ca=False), critical=True)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(key_id(key.public_key())), critical=False)
        .add_extension(authority_of(issuer), critical=False)
        .add_extension(x509.SubjectAlternativeName(sans), critical=False)
    )
    usages = {
        CertificateRole.SERVER: [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH],
        CertificateRole.CLIENT: [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH],
        CertificateRole.CLI: [],
    }[role]
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    return KeyPair(
        pem_of(builder.sign(issuer_key, hashes.SHA256())).encode(), key_pem_of(key).encode()
    )


def load_ca(ca: KeyPair) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Parses a CA and checks that key and certificate belong together. Raises `SigningError`."""
    try:
        certificate = x509.load_pem_x509_certificate(ca.certificate)
    except ValueError:
        raise SigningError(
            "the CA file contains no PEM certificate; use the file created by: proconsul tls ca create"
        ) from None
    try:
        key = serialization.load_pem_private_key(ca.key, password=None)
    except ValueError, TypeError:
        raise SigningError(
            "the CA key file contains no unencrypted PEM key; use the file created by: proconsul tls ca"
            " create"
        ) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise SigningError("the CA key is not an elliptic curve key; create a new CA")
    if certificate.public_key() != key.public_key():
        raise SigningError("the CA key does not belong to the CA certificate")
    if not is_authority(certificate):
        raise SigningError(
            "the CA certificate is not allowed to sign others, because it is not a CA"
        )
    return certificate, key


def write_new(path: Path, data: bytes, *, secret: bool) -> None:
    """Creates a new file, either completely or not at all.

    With `secret`, its mode is 0600 from the start. Raises FileExistsError or OSError.
    """
    mode = 0o600 if secret else 0o644
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
    except BaseException:  # a full disk, or Ctrl-C
        path.unlink()
        raise


def _alternative_names(
    role: CertificateRole,
    name: str,
    node: str,
    dns_names: Iterable[str],
    ip_addresses: Iterable[str],
) -> list[x509.GeneralName]:
    if role is CertificateRole.CLI:
        # As in Consul, certificates for the command line have fixed names
        return [x509.DNSName(name), x509.DNSName("localhost")]
    names = [n.strip() for n in dns_names if n.strip()]
    if node:
        names.append(f"{node}.{name}")
    names += [name, "localhost"]
    addresses = [a.strip() for a in ip_addresses if a.strip()] + ["127.0.0.1"]
    return [
        *(x509.DNSName(n) for n in names),
        *(x509.IPAddress(ipaddress.ip_address(a)) for a in addresses),
    ]


def _validity(days: int, now: datetime | None) -> tuple[datetime, datetime]:
    start = (now or datetime.now(UTC)).replace(microsecond=0)
    return start, start + timedelta(days=days)


def _serial() -> int:
    return secrets.randbits(128) | 1
