"""Decides which servers may exchange the membership record, and which of their rows are accepted.

The record says which machines belong to the federation, and any server passes its copy to any other. If all
rows were believed, one stolen server of a secondary could add machines to every datacenter unnoticed. So a
row that admits a machine of another datacenter has to come from a primary, or carry a primary's signature. A
row that only takes access away needs no proof, so that revocations spread even without the primary.

Below, "a primary" is the present one, or a former one that has been neither removed nor confined since. A
former one counts because it may have enrolled machines during a split. The rules take values and change
nothing. `gate` applies their results.

The table in docs/design/membership-record.md has the main kinds of rows. *Signed* means by a primary's signer
that is neither revoked nor under a retired root. These are the other kinds:

    row                       from a full member       from a branch             the merge keeps
    hash of a token           only new ones            none                      the one with an enrolment
    declared services         all                      its own                   the later version
    endorsement               signed                   signed                    each signer's later one
    generation                of listed servers        its own, full members'    each server's later one
    the mesh's roots          all                      signed                    the later version
    a branch's mesh roots     all                      its own                   the later version
    personal identities       all                      none                      the higher counts
    a person's SSH access     all                      none                      each later setting
    who serves devices        all                      none                      the later version
    a site's devices          all                      its own removals          the later version
    tombstones                all                      its own, or signed        all batches

A merge of the agents' CA keeps the signers of both copies. The permanent revocation of a pruned server wins
over an earlier one. A wrong row of gateways or mesh roots is refuted by its writer with a later version.
"""

from copy import replace

from proconsul.cluster.peer_admission import datacenters_of
from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import server_name
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo
lazy from proconsul.pki.agent_listings import verify_signatures


def check_server_name(policy: TrustPolicy, peer: PeerInfo, datacenter: str) -> None:
    """Raises `DomainError` unless the verified certificate is that of a server of this datacenter."""
    has_name = server_name(datacenter, policy.domain) in peer.dns_names
    if not has_name or datacenter not in datacenters_of(peer, policy.domain):
        raise DomainError(f"the certificate is not that of a server of {datacenter[:64]!r}")


def proven_updates(
    record: Membership, policy: TrustPolicy, peer: PeerInfo, hello: Hello
) -> Membership:
    """Returns the rows that a server which we do not know has proved with the first message of an exchange.

    The server shows its own row of the record, which counts if a primary has signed it. That may be a new
    primary whose promotion has not arrived here. We then accept the row and the promotion together or not at
    all, so that a secondary cannot list a machine without also taking the primary's role for all to see:

        the server shows                                            we accept
        rows that a known primary has signed                        those rows
        a later promotion, and its own row from that new primary    both, if it is an active server
        a later promotion, and only the rows of other machines      neither, since anybody can replay rows

    A server of a branch also needs the new primary's endorsement, which is a signed copy of the roles. A
    promotion that `Roles.is_void` rejects proves nothing.
    """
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
    """Returns those of the `updates` that an authenticated server of the datacenter `sender` may report.

    The first matching row decides:

        situation                                       accepted
        the sender is a branch, and not our own         nothing, since `branch_border` handles its rows
        the agents' CA is not the managed one           only the rows with the gateways of datacenters
        the sender is a primary or our own datacenter   everything
        the sender is any other full member             see below

    Such a secondary is believed about its own machines, unless they claim a later incarnation than we know,
    and about its own signers. Other machines, other signers and the roots of the agents' CA need a primary's
    signature. The hash of a token is accepted only if we have no row for it yet. A generation is accepted
    only once its server is listed, and `well_formed` checks its signature for every sender.

    The caller has removed the roles from the updates, since `federation.primary.authority` decides about
    those. All other rows are accepted as they are. Revocations and tombstones grant nothing. Grants of
    service names, SSH keys and the mesh's roots do, but every server could also change those with its
    replication token.
    """
    if record.roles.is_other_branch(sender, here=policy.datacenter):
        return Membership()
    if not policy.has_managed_ca:
        return Membership(datacenters=updates.datacenters)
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
