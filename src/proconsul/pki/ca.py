"""Signs the certificates of the mesh's authority: roots, intermediates, leaves, and cross-signed roots.

The layout follows Consul's `agent/connect/ca/provider_consul.go`. Keys, serial numbers and the time are
passed in. This module does not decide who may have a certificate.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from proconsul.domain.mesh.ca.spiffe import SigningId, authority_common_name
from proconsul.pki.certificates import (
    CertificateError,
    PrivateKey,
    PublicKey,
    SigningRequestError,
    common_name,
    key_id,
    load_certificate,
    load_key,
    load_request,
    pem_of,
    public_key_of,
    subject_key_id,
    uris_of,
)

ROOT_LIFETIME = timedelta(days=3650)
AUTHORITY_BEGINS = datetime(1970, 1, 1, tzinfo=UTC)
"""Roots are valid from this day, so that one from a clock that was ahead needs no replacement."""
PLAUSIBLE_FROM = datetime(2025, 1, 1, tzinfo=UTC)
"""A clock that shows an earlier time is wrong. The lifetime of a root then counts from this day."""
CROSS_SIGNED = timedelta(days=7)
"""The minimum validity of a cross-signed root, while some leaves are only verified with the old root."""
BACKDATE = timedelta(minutes=1)
"""Certificates begin a little earlier, because clocks differ and a new one must be valid immediately."""
_QUICK_NAMES_MAX = 16


@dataclass(frozen=True)
class Authority:
    """A signer: the certificate of a root or intermediate, and its key, in PEM.

    Each is parsed at its first use, which may raise `CertificateError`.
    """

    certificate_pem: str
    key_pem: str = field(repr=False)

    @cached_property
    def certificate(self) -> x509.Certificate:
        return load_certificate(self.certificate_pem)

    @cached_property
    def key(self) -> PrivateKey:
        return load_key(self.key_pem)

    def signs_quickly(self, subject: LeafSubject) -> bool:
        """Returns True if signing this leaf takes less time than handing it to a thread would."""
        key = self.key
        is_p256 = isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name == "secp256r1"
        return is_p256 and len(subject.dns_names) + len(subject.addresses) <= _QUICK_NAMES_MAX


@dataclass(frozen=True, slots=True)
class LeafSubject:
    """The owner of a leaf certificate. Names in the signing request are ignored."""

    common_name: str
    """Only for the request: Consul 1.8 needs it. Leaves have an empty subject."""
    uri: str
    dns_names: tuple[str, ...] = ()
    addresses: tuple[IPv4Address | IPv6Address, ...] = ()
    markers: tuple[str, ...] = ()
    """Email addresses that name the requesting machines (docs/design/envoy.md)."""

    def names(self) -> x509.SubjectAlternativeName:
        return x509.SubjectAlternativeName(
            [
                *map(x509.DNSName, self.dns_names),
                *map(x509.RFC822Name, self.markers),
                *map(x509.IPAddress, self.addresses),
                x509.UniformResourceIdentifier(self.uri),
            ]
        )


def create_root(
    trust: SigningId,
    name: str,
    key: PrivateKey,
    serial: int,
    now: datetime,
    lifetime: timedelta = ROOT_LIFETIME,
) -> str:
    """Returns a self-signed root (PEM) for the trust domain, valid until `lifetime` after `now` (UTC)."""
    public = key.public_key()
    own_id = key_id(public)
    subject = common_name(name)
    builder = (
        new_builder(
            subject=subject,
            issuer=subject,
            public=public,
            serial=serial,
            not_before=AUTHORITY_BEGINS,
            not_after=now + lifetime,
        )
        .add_extension(_uri_names([trust.uri]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(key_usage(is_ca=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(own_id), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(own_id, None, None), critical=False)
    )
    return pem_of(builder.sign(key, hashes.SHA256()))


def sign_intermediate(
    request_pem: str,
    authority: Authority,
    trust: SigningId,
    serial: int,
    now: datetime,
    valid: timedelta,
    holder: str = "",
) -> str:
    """Returns the certificate (PEM) of a datacenter's own CA, which signs only leaves.

    If the `holder` is known, the subject names it, whatever the request asks for.
    Raises `SigningRequestError` for a request that is malformed, not signed by its own key, or for another
    trust domain, and `CertificateError` if the authority's PEM cannot be used.
    """
    request, public = load_authority_request(request_pem, trust)
    issuer = authority.certificate
    name = authority_common_name(key_id(public).hex()[:8], trust.cluster_id, primary=False)
    subject = (
        x509.Name([*holder_subject(holder), *common_name(name)]) if holder else request.subject
    )
    builder = (
        _builder_for_issuer(
            subject=subject,
            public=public,
            issuer=issuer,
            serial=serial,
            now=now,
            valid=valid,
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(is_ca=True), critical=True)
    )
    if uris_of(request):
        builder = builder.add_extension(_uri_names([trust.uri]), critical=False)
    return pem_of(builder.sign(authority.key, hashes.SHA256()))


def holder_subject(holder: str) -> x509.Name:
    """Returns how the subjects of all intermediates of one incarnation of a datacenter begin."""
    return x509.Name([x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, holder)])


def holder_of(pem: str) -> str:
    """Returns the holder that an intermediate names, or "". Raises `CertificateError`."""
    units = load_certificate(pem).subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
    return str(units[0].value) if units else ""


def load_authority_request(
    request_pem: str, trust: SigningId
) -> tuple[x509.CertificateSigningRequest, PublicKey]:
    """Returns a request for an intermediate of this trust domain. Raises `SigningRequestError`."""
    request, public = load_request(request_pem)
    uris = uris_of(request)
    if len(uris) > 1:
        raise SigningRequestError(f"incoming CSR has unexpected number of URIs: {len(uris)}")
    # A request without one is allowed, because some providers cannot add it
    for uri in uris:
        if uri.lower() != trust.uri:
            raise SigningRequestError(
                f'incoming CSR domain "{uri}" is not valid for our domain "{trust.uri}"'
            )
    return request, public


def check_leaf(pem: str, subject: LeafSubject) -> None:
    """Checks that an external CA has signed exactly these names. Raises `ProconsulError`."""
    values = (extension.value for extension in load_certificate(pem).extensions)
    names = next((set(v) for v in values if isinstance(v, x509.SubjectAlternativeName)), set())
    if different := names ^ set(subject.names()):
        listed = ", ".join(sorted(str(name.value) for name in different))
        raise SigningRequestError(f"the CA has added or dropped these names: {listed}")


class SignedLeaf(NamedTuple):
    """A certificate in PEM, with its serial number and the Unix times of its validity."""

    pem: str
    serial: int
    begins_s: int
    ends_s: int

    @classmethod
    def of(cls, leaf: x509.Certificate) -> SignedLeaf:
        times = leaf.not_valid_before_utc, leaf.not_valid_after_utc
        return cls(pem_of(leaf), leaf.serial_number, *(int(at.timestamp()) for at in times))


def sign_leaf(
    public: PublicKey,
    subject: LeafSubject,
    authority: Authority,
    serial: int,
    now: datetime,
    valid: timedelta,
) -> SignedLeaf:
    """Returns a certificate for a service or an agent, for both sides of TLS.

    `public` is the key of a verified request. The certificate does not outlive its issuer. Raises
    `CertificateError`.
    """
    issuer = authority.certificate
    builder = (
        _builder_for_issuer(
            subject=x509.Name([]), public=public, issuer=issuer, serial=serial, now=now, valid=valid
        )
        .add_extension(key_usage(is_ca=False, is_mesh_leaf=True), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
            ),
            critical=False,
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(subject.names(), critical=True)  # RFC 5280, 4.2.1.6
    )
    return SignedLeaf.of(builder.sign(authority.key, hashes.SHA256()))


def cross_sign(
    root_pem: str, authority: Authority, serial: int, now: datetime, valid: timedelta
) -> str:
    """Returns the new root `root_pem` as an intermediate (PEM) that the old root has signed.

    With it, peers that trust only the old root can verify leaves of the new one.
    """
    root = load_certificate(root_pem)
    issuer = authority.certificate
    public = public_key_of(root)
    not_after = min(now + max(CROSS_SIGNED, valid), issuer.not_valid_after_utc)
    builder = new_builder(
        subject=root.subject,
        issuer=issuer.subject,
        public=public,
        serial=serial,
        not_before=now - BACKDATE,
        not_after=not_after,
    )
    builder = builder.add_extension(authority_of(issuer), critical=False)
    for extension in root.extensions:
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    return pem_of(builder.sign(authority.key, hashes.SHA256()))


def authority_request(trust: SigningId, name: str, key: PrivateKey) -> str:
    """Returns a request (PEM) for this datacenter's intermediate."""
    builder = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(common_name(name))
        .add_extension(_uri_names([trust.uri]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    )
    return pem_of(builder.sign(key, hashes.SHA256()))


def leaf_request(subject: LeafSubject, key: PrivateKey) -> str:
    """Returns a request (PEM) for the certificate of a service or an agent."""
    builder = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(common_name(subject.common_name))
        .add_extension(subject.names(), critical=False)
    )
    return pem_of(builder.sign(key, hashes.SHA256()))


def chain(leaf_pem: str, own_pem: str, intermediates: list[str]) -> str:
    """Returns a leaf and the certificates up to its root, its issuer first, without duplicates."""
    texts: list[str] = []
    for text in (leaf_pem, own_pem, *intermediates):
        if (stripped := text.strip()) and stripped not in texts:
            texts.append(stripped)
    return "".join(f"{text}\n" for text in texts)


def new_builder(
    subject: x509.Name,
    issuer: x509.Name,
    public: PublicKey,
    serial: int,
    not_before: datetime,
    not_after: datetime,
) -> x509.CertificateBuilder:
    """Returns a certificate without extensions."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(serial)
        .not_valid_before(not_before)
        .not_valid_after(not_after)
    )


def _builder_for_issuer(
    subject: x509.Name,
    public: PublicKey,
    issuer: x509.Certificate,
    serial: int,
    now: datetime,
    valid: timedelta,
) -> x509.CertificateBuilder:
    if issuer.not_valid_after_utc <= now:
        raise CertificateError(
            f"the CA's certificate has expired on {issuer.not_valid_after_utc:%F}: "
            "`proconsul certificates` says how to replace it"
        )
    if now + BACKDATE < issuer.not_valid_before_utc:
        raise CertificateError(
            f"the CA's certificate is valid only from {issuer.not_valid_before_utc:%F %T} UTC: "
            "compare the clocks of the servers"
        )
    not_before = now - BACKDATE
    not_after = min(not_before + valid, issuer.not_valid_after_utc)
    return (
        new_builder(
            subject=subject,
            issuer=issuer.subject,
            public=public,
            serial=serial,
            not_before=not_before,
            not_after=not_after,
        )
        .add_extension(x509.SubjectKeyIdentifier(key_id(public)), critical=False)
        .add_extension(authority_of(issuer), critical=False)
    )


def _uri_names(uris: list[str]) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri) for uri in uris])


def authority_of(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Returns the extension that names the issuer's key."""
    found = subject_key_id(issuer)
    if found is None:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(public_key_of(issuer))
    return x509.AuthorityKeyIdentifier(found, None, None)


def key_usage(*, is_ca: bool, is_mesh_leaf: bool = False) -> x509.KeyUsage:
    """Returns the uses that Consul allows for the key of a CA, a leaf of the mesh, or an agent."""
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=not is_ca,
        data_encipherment=is_mesh_leaf,
        key_agreement=is_mesh_leaf,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
