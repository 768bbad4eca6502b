"""Signs a machine's claim for its tokens, and its request to be retired.

Repeating a claim gains nothing, since it contains the secrets.
"""

from copy import replace

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import json

from proconsul.domain.enrolment.retirement import RetireRequest
from proconsul.domain.enrolment.token_claims import TokenClaim
from proconsul.pki.agent_proofs import AgentCertificate, claims_of
from proconsul.pki.certificates import CertificateError, load_certificate, load_key, public_key_of

WRONG_SIGNATURE = "the claim is not signed by the key of its certificate"


def sign_claim(claim: TokenClaim, certificate: str, key: str) -> TokenClaim:
    """Adds the certificate, and a signature by its key. Both are PEM. Raises `CertificateError`."""
    return replace(claim, certificate=certificate, signature=_sign(_signed_bytes(claim), key))


def verify_claim(claim: TokenClaim) -> AgentCertificate:
    """Returns what the certificate says, of which only the key is proven. Raises `CertificateError`."""
    return _verify(_signed_bytes(claim), claim.certificate, claim.signature)


def sign_retirement(request: RetireRequest, certificate: str, key: str) -> RetireRequest:
    """Adds the certificate, and a signature by its key. Both are PEM. Raises `CertificateError`."""
    signature = _sign(_retirement_bytes(request), key)
    return replace(request, certificate=certificate, signature=signature)


def verify_retirement(request: RetireRequest) -> AgentCertificate:
    """Returns what the certificate says, of which only the key is proven. Raises `CertificateError`."""
    return _verify(_retirement_bytes(request), request.certificate, request.signature)


def _sign(data: bytes, key: str) -> str:
    private = load_key(key)
    if not isinstance(private, ec.EllipticCurvePrivateKey):
        raise CertificateError("the agent's key is not from the managed CA")
    return private.sign(data, ec.ECDSA(hashes.SHA256())).hex()


def _verify(data: bytes, certificate: str, signature: str) -> AgentCertificate:
    public = public_key_of(load_certificate(certificate))
    if not isinstance(public, ec.EllipticCurvePublicKey):
        raise CertificateError("the certificate's key is not from the managed CA")
    try:
        public.verify(bytes.fromhex(signature), data, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature, ValueError:
        raise CertificateError(WRONG_SIGNATURE) from None
    return claims_of(certificate)


def _retirement_bytes(request: RetireRequest) -> bytes:
    options = request.dry_run, request.force, request.may_be_last, request.may_be_copy
    return json.encode(("proconsul retirement 1", *options))


def _signed_bytes(claim: TokenClaim) -> bytes:
    held = [(token.kind, token.secret, token.is_own) for token in claim.held]
    # The options are signed, so a server that drops one of them rejects the claim.
    options = [claim.service] if claim.service and claim.service.has_options else []
    return json.encode(("proconsul token claim 1", held, claim.retired, *options))
