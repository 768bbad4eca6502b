"""Creates the certificates of the agents' managed CA: roots, intermediates and leaves (RFC 5280).

Keys are EC P-256. Only the public key of a signing request is used, never its names. `now` is in UTC.
"""

import ipaddress
import re
from copy import replace
from datetime import datetime, timedelta
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from proconsul.domain.diagnosis.held_certificates import MANAGED_CA_NAME
from proconsul.domain.enrolment.agent_ca import AgentName, Root, Signer
from proconsul.domain.federation.server_names import URI_PREFIX, agent_uri, server_name
from proconsul.pki.ca import AUTHORITY_BEGINS, PLAUSIBLE_FROM, key_usage, new_builder
from proconsul.pki.certificates import (
    PublicKey,
    SigningRequestError,
    common_name,
    key_id,
    key_pem_of,
    load_certificate,
    load_key,
    load_request,
    pem_of,
    public_key_of,
)
from proconsul.pki.pins import pin_of

BACKDATE = timedelta(hours=1)
"""Certificates are valid from this long before they are issued, because clocks differ."""
ROOT_LIFETIME = timedelta(days=3650)
"""Roots and signers are valid from 1970, and end no sooner than their predecessors. A wrong clock must
not spoil them, because their replacement would need the connections that they secure."""
CHAIN_MAX = 8
"""The certificates that a new root inherits. Each rotation adds one, or two after a promotion."""
ADDRESSES_MAX = 16

_LOOPBACK = ("127.0.0.1", "::1")
_LABEL = r"[A-Za-z0-9_-]{1,63}"


def new_key() -> str:
    """Returns a new private key."""
    return key_pem_of(ec.generate_private_key(ec.SECP256R1()))


def signing_request(key: str) -> str:
    """Returns a signing request (PKCS #10) for the public half of `key`."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(common_name("proconsul"))
    return pem_of(builder.sign(load_key(key), hashes.SHA256()))


def key_id_of(certificate: x509.Certificate) -> str:
    """Returns the SHA-256 of the public key. The certificate's own key ID could be forged."""
    return key_id(public_key_of(certificate)).hex()


def create_root(
    generation: int, now: datetime, previous: Signer | None = None, *, renews: Root | None = None
) -> Signer:
    """Returns a new root.

    `previous` cross-signs it, so that a peer that knows only an earlier root accepts the new certificates.
    That does not make anybody accept old certificates.

    `renews` is the root that it replaces only because of its age. The subject then has that root's hash.
    """
    key = new_key()
    public = load_key(key).public_key()
    own_id = key_id(public).hex()
    number = x509.NameAttribute(NameOID.GENERATION_QUALIFIER, str(generation))
    attributes = [*common_name(f"{MANAGED_CA_NAME} {own_id[:16]}"), number]
    if renews:
        renewed = pin_of(renews.certificate).hex()
        attributes.append(x509.NameAttribute(NameOID.DN_QUALIFIER, renewed))
    subject = x509.Name(attributes)
    builder = _builder(
        subject=subject, issuer=subject, public=public, now=now, end=_end(now, previous), is_ca=True
    )
    certificate = _sign(builder, key)
    signer = Signer(
        root=Root(own_id, generation, certificate),
        key_id=own_id,
        certificate=certificate,
        chain="",
        key=key,
    )
    if previous is None:
        return signer
    chain = x509.load_pem_x509_certificates(_sign_ca(previous, subject, public, now).encode())
    return replace(signer, chain="".join(map(pem_of, chain[:CHAIN_MAX])))


def oldest_generation(bundle: str) -> int:
    """Returns the generation of the first root in `bundle`; 0 if it is not from a managed CA."""
    found = load_certificate(bundle).subject.get_attributes_for_oid(NameOID.GENERATION_QUALIFIER)
    return int(found[0].value) if found else 0


def sign_intermediate(
    signer: Signer,
    datacenter: str,
    request: str,
    now: datetime,
    *,
    constraints: x509.NameConstraints | None = None,
) -> str:
    """Returns the chain of a datacenter's new signer. Raises `SigningRequestError`."""
    public = _requested_key(request)
    subject = common_name(f"{MANAGED_CA_NAME} {key_id(public).hex()[:16]} {datacenter}"[:64])
    return _sign_ca(signer, subject, public, now, constraints=constraints)


def branch_constraints(datacenter: str, domain: str) -> x509.NameConstraints:
    """Returns the names for which a branch can sign: those of its own agents, and loopback.

    Every verifier of the chain enforces them, also below further signers (RFC 5280, section 4.2.1.10).
    """
    domain = domain.rstrip(".")
    hosts = server_name(datacenter, domain), f"client.{datacenter}.{domain}", "localhost"
    permitted = [
        *map(x509.DNSName, hosts),
        *(x509.IPAddress(ipaddress.ip_network(address)) for address in _LOOPBACK),
        x509.UniformResourceIdentifier(urlsplit(URI_PREFIX).netloc),
    ]
    return x509.NameConstraints(permitted, None)


def sign_agent(
    signer: Signer, name: AgentName, domain: str, request: str, now: datetime, ttl_s: float
) -> str:
    """Returns an agent's certificate chain. Raises `SigningRequestError` for a bad name or request."""
    authority = load_certificate(signer.certificate)
    if any(extension.oid == x509.NameConstraints.oid for extension in authority.extensions):
        name = replace(name, addresses=())
    names = _alternative_names(name, domain.rstrip("."))
    subject = common_name(names[0].value[:64])
    issuer = authority.subject
    end = now + timedelta(seconds=ttl_s)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = (
        _builder(
            subject=subject,
            issuer=issuer,
            public=_requested_key(request),
            now=now,
            end=end,
            is_ca=False,
        )
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    )
    return _sign(builder, signer.key) + signer.chain


def _alternative_names(name: AgentName, domain: str) -> list[x509.GeneralName]:
    datacenter = name.datacenter
    node = name.node
    if not re.fullmatch(_LABEL, datacenter):
        raise SigningRequestError(f"datacenter {datacenter!r}: use letters, digits, - and _")
    if not 0 < len(node) < 256:
        raise SigningRequestError("a node name needs 1 to 255 characters")
    if name.is_server and not re.fullmatch(rf"{_LABEL}(\.{_LABEL})*", node):
        raise SigningRequestError(f"server name {node!r}: use letters, digits, - and _")
    try:
        addresses = dict.fromkeys(map(ipaddress.ip_address, (*name.addresses, *_LOOPBACK)))
    except ValueError as error:
        raise SigningRequestError(str(error)) from None
    if len(addresses) > ADDRESSES_MAX:
        raise SigningRequestError(f"a certificate has at most {ADDRESSES_MAX} addresses")
    hosts = [f"client.{datacenter}.{domain}"]
    if name.is_server:
        hosts = [server_name(datacenter, domain, label) for label in ("", node)]
    return [
        *map(x509.DNSName, (*hosts, "localhost")),
        *map(x509.IPAddress, addresses),
        x509.UniformResourceIdentifier(agent_uri(datacenter, node, is_server=name.is_server)),
    ]


def _requested_key(request: str) -> PublicKey:
    _, public = load_request(request)
    if not isinstance(public, ec.EllipticCurvePublicKey) or public.curve.name != "secp256r1":
        raise SigningRequestError("the agents' CA signs only EC P-256 keys")
    return public


def _sign_ca(
    signer: Signer,
    subject: x509.Name,
    public: PublicKey,
    now: datetime,
    *,
    constraints: x509.NameConstraints | None = None,
) -> str:
    # There is no path length, because every signer certifies its successor, also while it is cut off.
    issuer = load_certificate(signer.certificate).subject
    builder = _builder(
        subject=subject, issuer=issuer, public=public, now=now, end=_end(now, signer), is_ca=True
    )
    if constraints is not None:
        builder = builder.add_extension(constraints, critical=True)
    return _sign(builder, signer.key) + signer.chain


def _end(now: datetime, previous: Signer | None) -> datetime:
    end = max(now, PLAUSIBLE_FROM) + ROOT_LIFETIME
    return max(end, load_certificate(previous.certificate).not_valid_after_utc) if previous else end


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    public: PublicKey,
    now: datetime,
    end: datetime,
    *,
    is_ca: bool,
) -> x509.CertificateBuilder:
    begin = AUTHORITY_BEGINS if is_ca else now - BACKDATE
    return (
        new_builder(
            subject=subject,
            issuer=issuer,
            public=public,
            serial=x509.random_serial_number(),
            not_before=begin,
            not_after=end,
        )
        .add_extension(key_usage(is_ca=is_ca), critical=True)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(key_id(public)), critical=False)
    )


def _sign(builder: x509.CertificateBuilder, key: str) -> str:
    private = load_key(key)
    authority = x509.AuthorityKeyIdentifier(key_id(private.public_key()), None, None)
    return pem_of(builder.add_extension(authority, critical=False).sign(private, hashes.SHA256()))
