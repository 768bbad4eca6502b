"""Signs the rows of machines, so that a machine can prove its enrolment to a server that lacks its row."""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec import json
from msgspec.structs import replace

from proconsul.domain.enrolment.agent_ca import Signer
from proconsul.domain.federation.membership import ListedMachine
from proconsul.pki.certificates import key_id, load_key


def sign_listing(signer: Signer, row: ListedMachine) -> ListedMachine:
    """Returns the row with the signer's public key and signature."""
    private = load_key(signer.key)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    public = private.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    signature = private.sign(_signed_bytes(row), ec.ECDSA(hashes.SHA256()))
    return replace(row, signer=public.hex(), signature=signature.hex())


def signer_of(row: ListedMachine) -> str:
    """Returns the ID of the key that has signed the row, or "" if it has no valid signature.

    Anybody can sign a row. The caller decides whether that key counts.
    """
    try:
        point = bytes.fromhex(row.signer)
        public = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), point)
        public.verify(bytes.fromhex(row.signature), _signed_bytes(row), ec.ECDSA(hashes.SHA256()))
    except (InvalidSignature, ValueError):
        return ""
    return key_id(public).hex()


def _signed_bytes(row: ListedMachine) -> bytes:
    identity = row.datacenter, row.incarnation, row.node, row.roles, row.key_id
    enrolment = row.enrolment_id, row.invitation, row.enrolled_s
    return json.encode(("proconsul listed machine 1", *identity, *enrolment))
