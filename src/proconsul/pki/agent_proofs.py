"""Authenticates requests to the agents' CA: an agent signs them with the key of its present certificate.

This is the renewal of CMP (RFC 4210) and ACME's key change (RFC 8555, section 7.3.5). The TLS connection
cannot do it: requests are forwarded to the leader, and the certificate may have expired. A repeated request
is useless to others, since it yields a certificate for the same key.
"""

from copy import replace
from datetime import datetime
from itertools import pairwise
from urllib.parse import unquote

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct, json

from proconsul.domain.enrolment.agent_ca import AgentName, KnownSigner, SignedRequest, Trust
from proconsul.domain.federation.server_names import URI_PREFIX
from proconsul.pki.agent_ca import BACKDATE, key_id_of
from proconsul.pki.certificates import (
    CertificateError,
    is_authority,
    load_certificate,
    load_key,
    public_key_of,
    uris_of,
)

CHAIN_CHARS_MAX = 32 * 1024
_END = "-----END CERTIFICATE-----\n"


class AgentCertificate(Struct, frozen=True):
    """What a certificate claims. Times are Unix seconds."""

    name: AgentName
    key_id: str
    issued_s: int
    ends_s: int


def split_key(pem: str) -> tuple[str, str]:
    """Returns the certificate chain and the key in the content of an agent's file."""
    chain, end, key = pem.rpartition(_END)
    return chain + end, key


def claims_of(chain: str) -> AgentCertificate:
    """Reads the first certificate without verifying it. Raises `CertificateError` if it is no agent's."""
    leaf = load_certificate(chain)
    uris = uris_of(leaf)
    parts = uris[0].removeprefix(URI_PREFIX).split("/") if len(uris) == 1 else []
    if len(parts) != 3 or not uris[0].startswith(URI_PREFIX):
        raise CertificateError("the certificate is not an agent's from the managed CA")
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    addresses = tuple(map(str, names.get_values_for_type(x509.IPAddress)))
    return AgentCertificate(
        AgentName(parts[0], unquote(parts[2]), parts[1] == "server", addresses),
        key_id_of(leaf),
        int(leaf.not_valid_before_utc.timestamp() + BACKDATE.total_seconds()),
        int(leaf.not_valid_after_utc.timestamp()),
    )


def sign_request(request: SignedRequest, own: str) -> SignedRequest:
    """Adds the chain in `own`, the content of an agent's file, and a signature by its key."""
    chain, key = split_key(own)
    private = load_key(key)
    request = replace(request, certificate=chain)
    if not isinstance(private, ec.EllipticCurvePrivateKey):
        raise CertificateError("the agent's key is not from the managed CA")
    signature = private.sign(_signed_bytes(request), ec.ECDSA(hashes.SHA256()))
    return replace(request, signature=signature.hex())


def verify_request(
    request: SignedRequest, trust: Trust
) -> tuple[AgentCertificate, KnownSigner | None]:
    """Checks that the sender has the key of its certificate. Raises `CertificateError`.

    Also returns the signer that has issued the certificate, at any time. If that is None, the claims
    are unproven, except for the key.
    """
    chain = _load_chain(request.certificate)
    claims = claims_of(request.certificate)
    public = public_key_of(chain[0])
    if not isinstance(public, ec.EllipticCurvePublicKey):
        raise CertificateError("the certificate's key is not from the managed CA")
    try:
        signature = bytes.fromhex(request.signature)
        public.verify(signature, _signed_bytes(request), ec.ECDSA(hashes.SHA256()))
    except InvalidSignature, ValueError:
        raise CertificateError("the request is not signed by the key of its certificate") from None
    signer = _nearest_signer(chain, trust, claims.name.datacenter)
    return claims, None if signer is None or signer.revoked else signer


def check_valid(pem: str, now: datetime) -> None:
    """Raises `CertificateError` unless the first certificate is valid at `now`."""
    certificate = load_certificate(pem)
    begins = certificate.not_valid_before_utc
    ends = certificate.not_valid_after_utc
    if not begins <= now < ends:
        raise CertificateError(
            f"the certificate is valid from {begins:%F %T} to {ends:%F %T}, but the time here is"
            f" {now:%F %T} UTC; compare the clocks of this machine and the servers"
        )


def _signed_bytes(request: SignedRequest) -> bytes:
    fields = request.certificate, request.csr, request.step, request.is_due, request.root_id
    return json.encode(("proconsul agent CA request 1", *fields))


def _load_chain(pem: str) -> list[x509.Certificate]:
    if len(pem) > CHAIN_CHARS_MAX or _END not in pem:
        raise CertificateError("the request has no certificate chain, or one that is too long")
    return [load_certificate(block + _END) for block in pem.split(_END)[:-1]]


def _nearest_signer(
    chain: list[x509.Certificate], trust: Trust, datacenter: str
) -> KnownSigner | None:
    """Returns the first known signer on the path from the leaf to a root.

    A path to the root is not enough, because the intermediate of a removed datacenter still has one.
    """
    known = {signer.key_id: signer for signer in trust.signers}
    # Another datacenter may have announced the same key.
    known |= {signer.key_id: signer for signer in trust.signers if signer.datacenter == datacenter}
    for certificate, issuer in pairwise(chain):
        if not _is_issued_by(certificate, issuer):
            return None
        if (signer := known.get(key_id_of(issuer))) is not None:
            return signer
    for root in trust.roots:
        if _is_issued_by(chain[-1], load_certificate(root.certificate)):
            return known.get(root.key_id)
    return None


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    if not isinstance(public_key_of(issuer), ec.EllipticCurvePublicKey):
        return False  # the sender could choose an RSA key that is slow to verify
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature, UnsupportedAlgorithm, ValueError, TypeError:
        return False
    return is_authority(issuer)
