"""Signs and verifies rows of the membership record, so that an untrusted peer can pass them on.

docs/design/membership-record.md says which rows need a signature. A signer of the agents' CA signs machines
and endorsements, and a machine signs its generation and its declarations with its own key.

An *endorsement* is a signed copy of the list of signers, so endorsements form a chain. For example, a primary
is restored from a snapshot that knows only the signer A, which has since been replaced by B:

    a peer presents                                    `verify_signatures` accepts
    a machine that B has signed                        nothing, since B is unknown
    that machine, and A's endorsement that lists B     the endorsement, B, and the machine
    both, but our record says that A is revoked        nothing
"""

from collections.abc import Container
from copy import replace

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec import UNSET, json

from proconsul.domain.enrolment.agent_ca import Signer
from proconsul.domain.enrolment.declarations import Declarations
from proconsul.domain.federation.branch_rows import superseded_signers
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Endorsement, Generation, ListedMachine
from proconsul.domain.federation.roles import Roles
from proconsul.pki.certificates import key_id, load_key


def sign_listing[RowT: (ListedMachine, Endorsement, Generation, Declarations)](
    signer: Signer, row: RowT
) -> RowT:
    """Returns the row with the signer's public key and signature."""
    return _signed(signer.key, row)


def sign_own_row[OwnRowT: (Generation, Declarations)](key_pem: str, row: OwnRowT) -> OwnRowT:
    """Returns the row with the ID, the public key and the signature of a machine's own key."""
    return _signed(key_pem, replace(row, key_id=key_id(load_key(key_pem).public_key()).hex()))


def _signed[RowT: (ListedMachine, Endorsement, Generation, Declarations)](
    key_pem: str, row: RowT
) -> RowT:
    private = load_key(key_pem)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    signature = private.sign(_signed_bytes(row), ec.ECDSA(hashes.SHA256()))
    return replace(row, signer=_encoded(private.public_key()), signature=signature.hex())


def signer_of(row: ListedMachine | Endorsement | Generation | Declarations) -> str:
    """Returns the ID of the key that has signed the row, or "" if it has no valid signature.

    Anybody can sign a row. The caller decides whether that key counts. Only one spelling of the key and
    the signature is valid, or anybody could derive further and larger rows from a signed one.
    """
    try:
        point = bytes.fromhex(row.signer)
        signature = bytes.fromhex(row.signature)
        public = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), point)
        public.verify(signature, _signed_bytes(row), ec.ECDSA(hashes.SHA256()))
    except InvalidSignature, ValueError:
        return ""
    is_canonical = (row.signer, row.signature) == (_encoded(public), signature.hex())
    return key_id(public).hex() if is_canonical else ""


def _encoded(public: ec.EllipticCurvePublicKey) -> str:
    return public.public_bytes(Encoding.X962, PublicFormat.CompressedPoint).hex()


def verify_signatures(
    record: Membership, rows: Membership, issuers: Container[str] | None
) -> Membership:
    """Returns the trust and the machines in `rows` that a valid signer of `record` has signed.

    Only the signers of the full members in `issuers` count, or of all if that is None. Endorsements lead from
    the signers that `record` knows to their successors.
    """

    def keys(known: Membership) -> set[str]:
        return {
            signer.key_id
            for signer in known.valid_signers()
            if signer.key_id
            and not known.roles.is_branch(signer.datacenter)
            and (issuers is None or signer.datacenter in issuers)
        }

    def revoking_superseded(proved: Membership) -> Membership:
        """Revokes the signers of a branch if `proved` shows that its name has a later incarnation."""
        roles = record.roles.merged(proved.roles)
        for copy in copies if roles.confined else ():
            proved = proved.merged(superseded_signers(copy, roles))
        return proved

    copies = [record]
    found = Membership()
    pending = {signer_of(row): row for row in rows.endorsements.values()}
    while ready := pending.keys() & (valid := keys(record.merged(found))):
        for endorsement in map(pending.pop, ready):
            endorsed = Membership.decode(endorsement.rows or {})
            copies.append(endorsed.merged(Membership.of(endorsement, endorsement.trust)))
            found = found.merged(copies[-1])
        found = revoking_superseded(found)
    new = (
        machine for machine in rows.machines.values() if record.machines.get(machine.id) != machine
    )
    machines = [machine for machine in new if signer_of(machine) in valid]
    # A machine of incarnation 1 proves that its datacenter was removed and admitted again. `Roles.removals`
    # counts both events, so the count is at least 2. It is odd only while the datacenter is removed.
    roles = (
        Roles(removals={row.datacenter: 2 * row.incarnation})
        for row in machines
        if row.incarnation > 0
    )
    marks = {(row.datacenter, row.incarnation) for row in machines if row.branch}
    marked = Roles(confined=dict(sorted(marks)))
    return revoking_superseded(found.merged(Membership.of(*machines, *roles, marked)))


def listed_by_branch(record: Membership, rows: Membership, datacenter: str) -> Membership:
    """Returns the machines in `rows` that a branch has signed for itself. A full member yields none."""
    if not record.roles.is_branch(datacenter):
        return Membership()
    keys = {row.key_id for row in record.valid_signers() if row.datacenter == datacenter} - {""}
    return Membership.of(
        *(
            machine
            for machine in rows.machines.values()
            if machine.datacenter == datacenter
            and record.roles.admits(datacenter, machine.incarnation)
            and signer_of(machine) in keys
        )
    )


def _signed_bytes(row: ListedMachine | Endorsement | Generation | Declarations) -> bytes:
    if isinstance(row, Declarations):
        content = row.datacenter, row.node, row.version, row.added, row.missing
        return json.encode(("proconsul declarations 1", *content), order="deterministic")
    if isinstance(row, Generation):
        lineage = row.lineage
        fields = lineage.cluster, lineage.generation, lineage.history, lineage.first_term
        return json.encode(("proconsul generation 1", row.datacenter, row.node, row.at_ns, *fields))
    if isinstance(row, Endorsement):
        added = (value for value in (row.rows, row.version) if value is not UNSET)
        return json.encode(("proconsul endorsed trust 1", row.trust, *added))
    identity = row.datacenter, row.incarnation, row.node, row.roles, row.key_id
    enrolment = row.enrolment_id, row.invitation, row.enrolled_s
    marks = (value for value in (row.branch, row.retire_after_s) if value is not UNSET)
    return json.encode(("proconsul listed machine 1", *identity, *enrolment, *marks))
