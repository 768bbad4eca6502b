"""Decides which servers may exchange the membership record, and which of their rows are accepted."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.cluster.peer_admission import PeerAdmission, datacenters_of
from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import server_name
from proconsul.federation.membership.protocol import Hello
from proconsul.net.stream import PeerInfo
from proconsul.server.context import ServerContext
from proconsul.server.membership_validation import well_formed


def authenticate(context: ServerContext, peer: PeerInfo, hello: Hello) -> None:
    """Raises `DomainError` unless the certificate is a server's of the datacenter that `hello` names.

    With the managed CA, its key must be listed. The rows in `hello` are learned if they prove that.
    """
    domain = context.config.identity.domain.rstrip(".")
    name = hello.datacenter
    if server_name(name, domain) not in peer.dns_names or name not in datacenters_of(peer, domain):
        raise DomainError(f"the certificate is not that of a server of {name[:64]!r}")
    if not context.config.agent_ca.enabled:
        return
    membership = context.membership
    identity = context.config.identity
    known = membership.refresh().machine(name, hello.node, peer.key_id)
    if known is None or not known.is_server:  # it may have become a server since
        membership.learn(well_formed(context, name, _introduced(context, peer, hello)))
    if reason := PeerAdmission(membership.current, identity).refusal(peer):
        raise DomainError(f"it comes from {reason}")


def _introduced(context: ServerContext, peer: PeerInfo, hello: Hello) -> Membership:
    """Returns what an unknown server has proved.

    Its row may be from a primary whose promotion has not arrived here. It then counts only together with
    that promotion, so that no secondary's signer lists a machine unnoticed. Anybody can replay the rows of
    others, so they prove no promotion.
    """
    from proconsul.pki.agent_listings import verify_signatures  # it loads the X.509 library

    record = context.membership.current
    primary = context.config.identity.primary_datacenter
    rows = Membership.of(*hello.machines, *hello.endorsements)
    claimed = hello.federation.roles
    issuers = record.roles.issuers(primary)
    # The endorsements may retire the signer of its row. An impostor would just leave them out.
    listed = verify_signatures(record, Membership.of(*hello.machines), issuers)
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
    return promoted.merged(Membership(roles)) if is_proved else found


def authorized_updates(context: ServerContext, sender: Hello, rows: Membership) -> Membership:
    """Returns the rows that an authenticated server may report.

    The servers of this datacenter and of primaries are trusted. That includes a former one, which may have
    acted during a split. Any other speaks for its own machines and signers, and needs a primary's signature
    for the rest. Revocations and the hashes of new tokens grant nothing, and always count. So do grants of
    service names and the mesh's roots, which every server could also change with its replication token.
    A generation needs the signature of its own datacenter from every sender, which `well_formed` checks.
    """
    if not context.config.agent_ca.enabled:
        return Membership(datacenters=rows.datacenters)
    from proconsul.pki.agent_listings import verify_signatures  # it loads the X.509 library

    record = context.membership.current
    name = sender.datacenter
    issuers = record.roles.issuers(context.config.identity.primary_datacenter)
    if name in issuers or name == context.datacenter:
        return rows
    incarnation = record.roles.incarnation(name)
    own = replace(
        rows,
        trust=Trust(signers=tuple(row for row in rows.trust.signers if row.datacenter == name)),
        endorsements={},
        tokens={row.id: row for row in rows.tokens.values() if row.id not in record.tokens},
        machines={
            row.id: row
            for row in rows.machines.values()
            if row.datacenter == name and row.incarnation <= incarnation
        },
    )
    found = own.merged(verify_signatures(record.merged(own), rows, issuers))
    # The row of a server that no primary has signed yet arrives with a later exchange.
    listed = record.machines.keys() | found.machines.keys()
    return replace(
        found, generations={row.id: row for row in rows.generations.values() if row.id in listed}
    )
