"""The certificates that an API gateway shows, and which of them a server name (SNI) selects.

Each is a resource of its own (SDS), so a renewal changes no listener. Certificates in files that the
agent cannot read share a filter chain, in which Envoy chooses among them.

Such certificates serve all names that no other certificate has. A name that several certificates have only as
their common name gets the gateway's certificate from the mesh, as in Consul. If a key is wrong, its
certificate's names fail, and Envoy may refuse new TLS settings or a new `gateway-policy` for the port.
"""

from collections.abc import Sequence
from typing import NamedTuple

from cryptography.x509.oid import NameOID
from envoy.extensions.transport_sockets.tls.v3.secret_pb2 import Secret
from msgspec import Struct

from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayListener
from proconsul.domain.mesh.config_entries.certificates import (
    FileSystemCertificateConfigEntry,
    InlineCertificateConfigEntry,
)
from proconsul.domain.mesh.edge.hostnames import ANY_HOST, listener_pattern, most_specific
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.mesh.envoy.resources import XdsResource
from proconsul.pki.certificates import load_certificate
from proconsul.pki.public_certificates import dns_names

CertificateEntry = InlineCertificateConfigEntry | FileSystemCertificateConfigEntry


class CertificateFileState(Struct, frozen=True):
    """What the agent sees of the files of a certificate."""

    version: str = ""
    leaf_pem: str | None = None
    """None if the agent cannot read the file, and "" if there is no certificate in it."""


class ShownCertificate(Struct, frozen=True):
    """What decides when a certificate is shown. `names` is None if only Envoy knows them."""

    secret: str
    names: tuple[str, ...] | None = None
    expires_at_s: float = 0.0
    has_only_common_name: bool = False


class ServedListener(NamedTuple):
    """A listener with its certificates. It has at least one if it uses TLS without SDS."""

    listener: APIGatewayListener
    certificates: tuple[ShownCertificate, ...]


class NameGroup(NamedTuple):
    """Server names that share a filter chain. Without `secrets`, they get the mesh's certificate."""

    listener: APIGatewayListener
    secrets: tuple[str, ...]
    names: list[str]
    """It is empty for the group of all other names, and of clients without SNI."""


def certificate_secret(name: str, entry: CertificateEntry) -> Part:
    """Yields the secret. Envoy watches the directories of files, and so notices a replaced symlink."""
    secret = Secret(name=name)
    pair = secret.tls_certificate
    if isinstance(entry, FileSystemCertificateConfigEntry):
        pair.certificate_chain.filename = entry.certificate
        pair.private_key.filename = entry.private_key
    else:
        pair.certificate_chain.inline_string = entry.certificate
        pair.private_key.inline_string = entry.private_key
    yield XdsResource.of(secret.name, secret)


def inspect_certificate(entry: CertificateEntry, files: CertificateFileState) -> ShownCertificate:
    """Reads the names of a certificate. Raises ValueError if Envoy would reject it."""
    for problem in entry.problems():  # Consul's servers store more than we do.
        raise ValueError(problem)
    # A new name makes Envoy read the files again.
    secret = ":".join(filter(None, (entry.KIND, files.version, entry.name)))
    pem = entry.certificate if isinstance(entry, InlineCertificateConfigEntry) else files.leaf_pem
    if pem is None:
        return ShownCertificate(secret)
    if not pem:
        raise ValueError(f"{entry.certificate} has no certificate in PEM, so replace the file")
    leaf = load_certificate(pem)
    alternative = dns_names(leaf)
    common = [str(row.value) for row in leaf.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    return ShownCertificate(
        secret=secret,
        names=tuple(alternative or sorted({name.lower() for name in common})),
        expires_at_s=leaf.not_valid_after_utc.timestamp(),
        has_only_common_name=not alternative,
    )


def group_server_names(listeners: Sequence[ServedListener]) -> list[NameGroup]:
    """Assigns every server name to one of the TLS listeners of a port, and to certificates of that one.

    The most specific hostname wins. A name that no listener accepts goes to the first.
    """
    by_hostname: dict[str, int] = {}
    for number, served in enumerate(listeners):
        by_hostname.setdefault(listener_pattern(served.listener), number)
    secrets = [_secrets_by_name(served.certificates) for served in listeners]
    groups: dict[tuple[int, tuple[str, ...], bool], list[str]] = {}
    for name in sorted(set(by_hostname).union(*secrets)):
        if name == ANY_HOST or is_valid_sni(name.removeprefix("*.")):
            owner = by_hostname.get(most_specific(by_hostname, name), 0)
            shown = secrets[owner][most_specific(secrets[owner], name)]
            groups.setdefault((owner, shown, name == ANY_HOST), []).append(name)
    return [
        NameGroup(listeners[owner].listener, shown, [] if is_default else names)
        for (owner, shown, is_default), names in groups.items()
    ]


def _secrets_by_name(certificates: Sequence[ShownCertificate]) -> dict[str, tuple[str, ...]]:
    """Of a name's secrets, Envoy shows the first with a type of key that the client accepts."""
    claims: dict[str, list[ShownCertificate]] = {}
    for row in sorted(certificates, key=lambda row: (row.has_only_common_name, -row.expires_at_s)):
        for name in row.names or ():
            claims.setdefault(name, []).append(row)
    secrets = {}
    for name, rows in claims.items():
        # Consul shows the mesh's certificate for any contested name. We do if browsers accept none.
        is_ambiguous = len(rows) > 1 and rows[0].has_only_common_name
        secrets[name] = () if is_ambiguous else tuple(row.secret for row in rows)
    unnamed = tuple(row.secret for row in certificates if row.names is None)
    return secrets | {ANY_HOST: unnamed or tuple(row.secret for row in certificates[:1])}
