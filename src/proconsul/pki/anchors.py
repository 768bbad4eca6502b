"""Turns trust anchors into the certificates that proxies load (docs/design/envoy.md).

An anchor is a name, a key and constraints (RFC 5937). TLS libraries take it as a self-issued certificate,
and do not check its signature. So any agent can add constraints to a root without having its key.

Envoy enforces an anchor's name constraints, but not its path length. It resumes no TLS session after its
anchors have changed. One email constraint with an underscore and a numeric label made it refuse all markers,
so those are hashes.

A marker is an email address, because Vault can issue one and `x-forwarded-client-cert` does not show it. If
the name constraints of an operator's root forbid email addresses under `.invalid`, leaves have no markers,
and the leader logs that.

A marker is an email address, because Vault can issue one and `x-forwarded-client-cert` does not show it.
Envoy resumes no TLS session after its anchors have changed, so an excluded caller has to show its certificate
again.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from proconsul.domain.mesh.ca.anchors import AnchorSet, MeshAnchors, holder_domain
from proconsul.domain.mesh.ca.config import KEY_BITS_MAX
from proconsul.pki.ca import holder_subject, key_usage, new_builder
from proconsul.pki.certificates import (
    CertificateError,
    PrivateKey,
    is_authority,
    load_certificate,
    pem_of,
    public_key_of,
    readable_certificates,
)

_CURVES = (ec.SECP224R1, ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_ALL_MARKERS = frozenset({"", ".invalid"})
_UNUSABLE = (CertificateError, ValueError, TypeError, x509.ExtensionNotFound)


def local_bundle(anchors: MeshAnchors) -> str:
    """Returns the certificates (PEM) that verify this datacenter and all full members."""
    federation = anchors.federation
    if federation.excluded_holders or federation.excluded_markers:
        return bundle(anchors.own) + bundle(federation)
    return bundle(anchors.own) + "".join(anchor.certificate for anchor in federation.anchors)


@lru_cache(maxsize=1024)  # Signatures are random, and an equal set must not change Envoy's secret.
def bundle(anchors: AnchorSet) -> str:
    """Returns a constrained certificate (PEM) for each anchor. Unusable ones are left out."""
    excluded = list(_excluded_names(anchors))
    pems = []
    for anchor in anchors.anchors:
        for pem in readable_certificates([anchor.certificate]):
            with suppress(*_UNUSABLE):
                pems.append(_constrained(load_certificate(pem), excluded, anchor.signs_only_leaves))
    return "".join(pems)


def markers_in(leaf: x509.Certificate) -> frozenset[str]:
    """Returns the names by which anchors can exclude a leaf."""
    values = (extension.value for extension in leaf.extensions)
    names = (value for value in values if isinstance(value, x509.SubjectAlternativeName))
    return _email_subtrees(list(next(names, ())))


def permits_markers(chain_pem: str) -> bool:
    """Returns False if the name constraints of a CA forbid the email addresses that mark its leaves."""
    for pem in readable_certificates([chain_pem]):
        for value in (extension.value for extension in load_certificate(pem).extensions):
            if isinstance(value, x509.NameConstraints):
                permitted = _email_subtrees(value.permitted_subtrees) or _ALL_MARKERS
                excluded = _email_subtrees(value.excluded_subtrees)
                if excluded & _ALL_MARKERS or not permitted & _ALL_MARKERS:
                    return False
    return True


def _email_subtrees(names: list[x509.GeneralName] | None) -> frozenset[str]:
    return frozenset(name.value for name in names or () if isinstance(name, x509.RFC822Name))


def is_safe_anchor(pem: str) -> bool:
    """Returns True if a text from a branch is exactly one CA certificate that every proxy can load."""
    try:
        certificate = load_certificate(pem)
        key = public_key_of(certificate)
        _constrained(certificate, [], signs_only_leaves=False)
    except _UNUSABLE:
        return False
    values = [attribute.value for attribute in certificate.subject]
    return (
        pem_of(certificate) == pem
        and is_authority(certificate)
        and key.key_size <= KEY_BITS_MAX
        and (not isinstance(key, ec.EllipticCurvePublicKey) or isinstance(key.curve, _CURVES))
        and bool(values)
        and all(isinstance(value, str) and value.isprintable() for value in values)
        and all(map(_is_plain_string, certificate.subject))
    )


def _is_plain_string(attribute: x509.NameAttribute[str | bytes]) -> bool:
    """Returns True for a UTF8String, PrintableString or IA5String. BoringSSL refuses some other types."""
    value = str(attribute.value).encode()
    tagged = (bytes((tag, len(value) % 128)) + value for tag in (12, 19, 22))
    return x509.Name([attribute]).public_bytes().endswith(tuple(tagged))


def _excluded_names(anchors: AnchorSet) -> Iterator[x509.GeneralName]:
    for holder in anchors.excluded_holders:
        yield x509.DirectoryName(holder_subject(holder))
        yield x509.RFC822Name(holder_domain(holder))
    yield from map(x509.RFC822Name, anchors.excluded_markers)


def _constrained(
    original: x509.Certificate, excluded: list[x509.GeneralName], signs_only_leaves: bool
) -> str:
    """Keeps the constraints that the original has. Raises one of `_UNUSABLE`."""
    extensions = original.extensions
    basic = extensions.get_extension_for_class(x509.BasicConstraints).value
    builder = (
        new_builder(
            subject=original.subject,
            issuer=original.subject,
            public=public_key_of(original),
            serial=1,
            not_before=original.not_valid_before_utc,
            not_after=original.not_valid_after_utc,
        )
        .add_extension(basic, critical=True)
        .add_extension(key_usage(is_ca=True), critical=True)
    )
    permitted = None
    for value in (extension.value for extension in extensions):
        if isinstance(value, x509.SubjectKeyIdentifier):
            builder = builder.add_extension(value, critical=False)
        elif isinstance(value, x509.NameConstraints):
            permitted = value.permitted_subtrees
            excluded = [*excluded, *(value.excluded_subtrees or ())]
    if signs_only_leaves and basic.path_length != 0:
        # Envoy ignores an anchor's path length. This excludes every subject, and leaves have none.
        excluded = [*excluded, x509.DirectoryName(x509.Name([]))]
    if permitted or excluded:
        constraints = x509.NameConstraints(permitted, excluded or None)
        # Go would refuse the whole anchor for a critical constraint on subjects.
        builder = builder.add_extension(constraints, critical=False)
    is_elliptic = isinstance(public_key_of(original), ec.EllipticCurvePublicKey)
    return pem_of(builder.sign(_placeholder(is_elliptic), hashes.SHA256()))


@lru_cache(maxsize=2)
def _placeholder(is_elliptic: bool) -> PrivateKey:
    """Returns any key. For OpenSSL, a self-signed certificate has a signature of its own key's type."""
    if is_elliptic:
        return ec.derive_private_key(1, ec.SECP256R1())
    return rsa.generate_private_key(65537, 2048)
