"""Decides which servers may exchange the membership record, and which of their rows are accepted.

The rules take values and change nothing. `gate` applies their results.
"""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.cluster.peer_admission import datacenters_of
from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import server_name
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo


def check_server_name(policy: TrustPolicy, peer: PeerInfo, datacenter: str) -> None:
    """Raises `DomainError` unless the verified certificate is that of a server of this datacenter."""
    has_name = server_name(datacenter, policy.domain) in peer.dns_names
    if not has_name or datacenter not in datacenters_of(peer, policy.domain):
        raise DomainError(f"the certificate is not that of a server of {datacenter[:64]!r}")


def proven_updates(
    record: Membership, policy: TrustPolicy, peer: PeerInfo, hello: Hello
) -> Membership:
    """Returns the updates that an unknown server has proved with its hello.

    Its row may be from a primary whose promotion has not arrived here. It then counts only together with
    that promotion, so that no secondary's signer lists a machine unnoticed. Anybody can replay the rows of
    others, so they prove no promotion. A branch proves one only by the new primary's endorsement.
    """
    from proconsul.pki.agent_listings import verify_signatures  # it loads the X.509 library

    primary = policy.primary_datacenter
    rows = hello.proofs
    claimed = hello.federation.roles
    issuers = record.roles.issuers(primary)
    # The endorsements may retire the signer of its row. An impostor would just leave them out.
    listed = verify_signatures(record, Membership(machines=rows.machines), issuers)
    found = verify_signatures(record, rows, issuers).merged(listed)
    if (
        found.machines
        or claimed.latest <= record.roles.latest
        or record.roles.is_void(claimed.latest)
    ):
        return found
    roles = record.roles.merged(Roles(claimed.history, (primary, claimed.latest.primary)))
    promoted = verify_signatures(record, rows, roles.issuers(primary))
    own = promoted.machine(hello.datacenter, hello.node, peer.key_id)
    is_proved = own is not None and own.is_server and record.merged(promoted).is_active(own)
    if record.roles.merged(found.roles).merged(promoted.roles).is_branch(hello.datacenter):
        is_endorsed = promoted.roles.latest.primary == claimed.latest.primary
        return promoted if is_proved and is_endorsed else found
    return promoted.merged(Membership(roles)) if is_proved else found


def authorized_updates(
    record: Membership, policy: TrustPolicy, sender: str, updates: Membership
) -> Membership:
    """Returns the updates that an authenticated server of the datacenter `sender` may report.

    The servers of this datacenter and of primaries are trusted. That includes a former one, which may have
    acted during a split. Any other speaks for its own machines and signers, and needs a primary's signature
    for the rest. Revocations, tombstones and new tokens' hashes grant nothing, and always count. So do grants
    of service names and the mesh's roots, which every server could also change with its replication token.
    A generation needs the signature of its own datacenter from every sender, which `well_formed` checks.
    None of this applies to a branch, whose rows pass `branch_border` instead.
    """
    if record.roles.is_other_branch(sender, here=policy.datacenter):
        return Membership()
    if not policy.has_managed_ca:
        return Membership(datacenters=updates.datacenters)
    from proconsul.pki.agent_listings import verify_signatures  # it loads the X.509 library

    issuers = record.roles.issuers(policy.primary_datacenter)
    if sender in issuers or sender == policy.datacenter:
        return updates
    incarnation = record.roles.incarnation(sender)
    own = replace(
        updates,
        trust=Trust(
            signers=tuple(signer for signer in updates.trust.signers if signer.datacenter == sender)
        ),
        endorsements={},
        tokens={
            token.id: token for token in updates.tokens.values() if token.id not in record.tokens
        },
        machines={
            machine.id: machine
            for machine in updates.machines.values()
            if machine.datacenter == sender and machine.incarnation <= incarnation
        },
    )
    found = own.merged(verify_signatures(record.merged(own), updates, issuers))
    # The row of a server that no primary has signed yet arrives with a later exchange.
    generations = {
        key: row
        for key, row in updates.generations.items()
        if key in record.machines or key in found.machines
    }
    return replace(found, generations=generations)
