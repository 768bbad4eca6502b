"""Finds out who requests a certificate, so that it can be refused once they are expelled.

See docs/design/envoy.md.
"""

from copy import replace
from functools import partial

from msgspec import UNSET, UnsetType

from proconsul.cluster.peer_admission import datacenters_of, machine_of
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.enrolment.grants import service_of
from proconsul.domain.enrolment.machines import AGENT, PROCESS_ROLES
from proconsul.domain.enrolment.token_owners import owner_of
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.exclusions import (
    gateway_leaf_note,
    may_have_tunnel,
    revoked_machines,
    service_revocations,
)
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedToken
from proconsul.domain.federation.server_names import is_server_name
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.mesh.ca.anchors import (
    CERTIFIED_NAMES,
    GATEWAY_NAMES,
    grant_marker,
    machine_marker,
    role_marker,
)
from proconsul.domain.mesh.ca.types import CASignRequest, Requester
from proconsul.domain.mesh.intentions.types import WILDCARD, folded
from proconsul.net.stream import PeerInfo
from proconsul.rpc.blocking import next_change
from proconsul.server.acl.device_tokens import serves_device
from proconsul.server.context import ServerContext

NAMES_MAX = 256
NAME_CHARS_MAX = 128
"""Beyond either limit, the revocation of a machine ends the open connections of all services."""


def attribute(
    context: ServerContext, request: CASignRequest, peer: PeerInfo | None
) -> CASignRequest:
    """Returns the request with its requester. `peer` is None for this process. Raises like `requester_of`."""
    membership = context.membership
    if peer is not None:
        if not context.config.rpc_tls.verify_server_hostname:
            return request  # The names in certificates mean nothing.
        found = requester_of(membership.current, membership.policy, peer, request.requester)
        return replace(request, requester=found)
    if request.requester:
        return request
    rows = membership.current.members(context.datacenter, context.config.identity.node_name.lower())
    own = {row.enrolment_id for row in rows}
    return (
        replace(request, requester=Requester(context.datacenter, min(own)))
        if len(own) == 1
        else request
    )


def requester_of(
    record: Membership, policy: TrustPolicy, peer: PeerInfo, claimed: Requester | UnsetType
) -> Requester | UnsetType:
    """Returns who is behind a peer's request. Only servers speak for others, and only ours for any.

    Raises `PermissionDeniedError` for a detour through a third datacenter, which would hide the requester.
    """
    names = datacenters_of(peer, policy.domain)
    if not names:
        return claimed
    if not any(is_server_name(name, policy.domain) for name in peer.dns_names):
        machine = machine_of(record, peer)
        return Requester(min(names), machine.enrolment_id if machine else "")
    if policy.datacenter in names or (claimed and claimed.datacenter in names):
        return claimed
    if claimed and policy.has_managed_ca:
        raise PermissionDeniedError(
            f"{min(names)} may not request certificates for {claimed.datacenter[:64]!r}: ask directly"
        )
    return Requester(min(names)) if len(names) == 1 else UNSET


async def record_leaf(
    context: ServerContext, request: CASignRequest, service: str
) -> tuple[str, ...]:
    """Notes that machines get a leaf of `service`, and returns their markers.

    These are the machine that asks, and the one to which the token was issued. The first marker is for the
    serial number. Raises Raft's errors, and `PermissionDeniedError` for the token of a withdrawn name.
    """
    if not context.config.agent_ca.enabled:
        return ()
    record = context.membership.refresh()
    token = _machine_token(context, request.token)
    _check_device(context, token, request.token, folded(service).removesuffix(SIDECAR_SUFFIX))
    owner = token and Requester(token.datacenter, token.enrolment_id)
    known = dict.fromkeys(row for row in (request.requester, owner) if row)
    requesters = sorted(known, key=lambda row: not row.enrolment_id)
    name = folded(service)
    with_name = partial(with_certified_name, service)
    for requester in requesters:
        if requester.enrolment_id:
            await context.update_record(CERTIFIED_NAMES, with_name, requester.enrolment_id)
    markers = []
    for row in requesters:
        machine = machine_marker(record.roles.holder(row.datacenter), row.enrolment_id)
        if token and token.kind in PROCESS_ROLES and row == owner:
            markers.append(role_marker(machine, token.kind))
        elif row.enrolment_id:
            # A service's token also gets leaves in the name of its sidecar.
            grant = record.grant(
                row.enrolment_id, name.removesuffix(SIDECAR_SUFFIX), row.datacenter
            )
            markers.append(grant_marker(machine, grant.service, grant.withdrawals))
        markers.append(machine)
    return tuple(markers)


def _check_device(
    context: ServerContext, token: ListedToken | None, secret: str, name: str
) -> None:
    """Refuses a device that was removed since the request was authorized. Its leaf would stay valid."""
    if token is None or token.kind != AGENT:
        return
    grant = context.membership.current.grant(token.enrolment_id, name, token.datacenter)
    if grant.is_withdrawn and not serves_device(context, secret, name):
        raise PermissionDeniedError(f"{token.node} no longer serves the device {name}")


def with_certified_name(service: str, earlier: tuple[str, ...] | None) -> tuple[str, ...]:
    """Returns the folded names with one more, or only `*` if they do not fit."""
    name = folded(service)
    names = {name, *(earlier or ())}
    fits = WILDCARD not in names and len(names) <= NAMES_MAX and len(name) <= NAME_CHARS_MAX
    return tuple(sorted(names)) if fits else (WILDCARD,)


def _machine_token(context: ServerContext, secret: str) -> ListedToken | None:
    """Returns the row of a machine's token. Raises `PermissionDeniedError` if its name is withdrawn.

    That may have happened since the token was resolved, and the leaf would then belong to the next grant.
    """
    ledger = context.membership.ledger
    token = ledger.listed(secret)
    stored = context.store.acl.token_by_secret(secret).value
    # The row of a clone has no kind, and replication may bring a token before its row.
    if stored and (described := owner_of(stored)):
        if token:
            token = replace(token, kind=token.kind or described.kind)
        elif holders := ledger.record.members(described.datacenter, described.node):
            token = token_row(holders[0], described.kind, secret, stored.accessor_id)
    if token and (service := service_of(token.kind)) and not ledger.is_valid(token):
        raise PermissionDeniedError(
            f"this token of {token.node} for {service} is revoked: see `proconsul machines list`"
        )
    return token


async def publish_gateway_leaves(context: ServerContext) -> None:
    """Notes in the record which clients of an outbound-only branch have had a gateway's leaf.

    Relays can then end the tunnels of such a client even if it is revoked while the branch is away.
    """
    record = context.membership.refresh()
    here = context.datacenter
    if not (record.roles.is_branch(here) and here in record.roles.outbound_only):
        return
    for machine in record.machines.values():
        if machine.datacenter == here and not may_have_tunnel(record, machine):
            names = context.store.metadata.get(CERTIFIED_NAMES, machine.enrolment_id).value
            if GATEWAY_NAMES.intersection(names or ()):
                await context.membership.commit(gateway_leaf_note(machine))


async def publish_revoked_forever(context: ServerContext) -> None:
    """Moves the certified names of revoked machines into the record, which ends their connections."""
    metadata = context.store.metadata
    while True:
        watch = metadata.version().watch
        await publish_gateway_leaves(context)
        for machine in revoked_machines(context.membership.refresh()):
            # A branch chooses the IDs of its machines, and could name another site's.
            if context.membership.roles.separates(context.datacenter, machine.datacenter):
                continue
            if names := metadata.get(CERTIFIED_NAMES, machine.enrolment_id).value:
                rows = service_revocations(machine.enrolment_id, names, context.unix_ns() // 10**9)
                await context.membership.commit(*rows)
                await context.put_record(CERTIFIED_NAMES, None, machine.enrolment_id)
        await next_change([watch])
