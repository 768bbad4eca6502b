"""Lets mesh gateways admit a machine that calls without a registered proxy, as with `connect dial`.

A gateway knows its callers by their addresses, and must not admit all agents. So the leader notes each
enrolled machine for which it signs a service's leaf, and the gateways follow the addresses of these machines:

    the machine                                  its address
    has never got a leaf                         is refused
    has got one                                  is admitted until the last of its leaves expires
    is revoked, or its node has left             is refused immediately
    has a proxy in the catalog                   is not noted, because the gateways admit that proxy

The last row keeps the sidecars of a large datacenter from causing writes. If a note is missing, as after a
restore or the removal of a sidecar, the refused caller requests a new leaf.

See docs/design/tunnels.md.
"""

from functools import partial

from proconsul.domain.catalog.types import MESH_GATEWAY
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_enrolment
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.mesh.ca.leaf_holders import LEAF_HOLDERS, LeafHolder, LeafHolderAddresses
from proconsul.domain.mesh.ca.types import CASignRequest, IssuedCert
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.server.reads import read
from proconsul.state.watch import QueryResult

REAP_S_MAX = 600.0
"""The wall clock may jump while the leader waits for an expiry."""


async def note_holder(
    context: ServerContext, request: CASignRequest, leaf: IssuedCert, lasts_ns_min: int = 0
) -> None:
    """Notes the machine that has requested a service's leaf, if that is needed. Raises Raft's errors.

    The note lasts at least `lasts_ns_min`, so that gateways do not change whenever a short leaf expires.
    """
    requester = request.requester
    if not (requester and requester.datacenter == context.datacenter):
        return
    node = _active_node(context, context.membership.refresh(), requester.enrolment_id)
    if not node or _is_for_registered_proxy(context, node, leaf.service):
        return

    ends_s = int(max(leaf.validity.ends_s, leaf.validity.begins_s + lasts_ns_min // 10**9))

    def extended(earlier: LeafHolder | None) -> LeafHolder:
        expires_s = max(ends_s, earlier.expires_s if earlier else 0)
        return LeafHolder(requester.enrolment_id, node, expires_s)

    await context.update_record(LEAF_HOLDERS, extended, requester.enrolment_id)


def _active_node(context: ServerContext, record: Membership, enrolment_id: str) -> str:
    """Returns the name of a machine of this datacenter, or "" if it is unknown or has ended."""
    here = context.datacenter
    rows = lookup(record.machines, by_enrolment, enrolment_id)
    return next((row.node for row in rows if row.datacenter == here and record.is_active(row)), "")


def _is_for_registered_proxy(context: ServerContext, node: str, service: str) -> bool:
    """Returns True if the node has a registered proxy, or the leaf is its mesh gateway's own.

    A mesh gateway does not count as a proxy for other leaves, since it makes no calls.
    """
    found = context.store.catalog.node_services(node).value
    proxies = (row for row in ((found and found.services) or {}).values() if row.kind)
    return any(row.kind != MESH_GATEWAY or row.service == service for row in proxies)


def _has_ended(context: ServerContext, holder: LeafHolder | None) -> bool:
    return (
        holder is None
        or holder.expires_s * 10**9 <= context.unix_ns()
        or not _active_node(context, context.membership.refresh(), holder.enrolment_id)
    )


async def list_addresses(
    context: ServerContext, request: DCSpecificRequest, call: Call
) -> LeafHolderAddresses:
    """Returns the addresses of the holders whose nodes the token may read. A renewal wakes no caller."""

    def query() -> QueryResult[set[str]]:
        index, holders, watch = context.store.metadata.all(LEAF_HOLDERS)
        nodes = [
            context.store.catalog.node(holder.node)
            for holder in holders
            if call.authorizer.node_read(holder.node) and not _has_ended(context, holder)
        ]
        return QueryResult(
            max([index, *(node.index for node in nodes)]),
            {node.value.address for node in nodes if node.value},
            watch.merged(*(node.watch for node in nodes)),
        )

    def build(addresses: set[str]) -> LeafHolderAddresses:
        return LeafHolderAddresses(addresses=tuple(sorted(addresses)))

    return await read(context, request, query, build, until_changed=True)


async def reap_holders_forever(context: ServerContext) -> None:
    """Deletes each note when it ends, which also wakes the gateways."""

    def unless_ended(holder: LeafHolder | None) -> LeafHolder | None:
        return None if _has_ended(context, holder) else holder

    while True:
        _, holders, watch = context.store.metadata.all(LEAF_HOLDERS)
        for holder in filter(partial(_has_ended, context), holders):
            await context.update_record(LEAF_HOLDERS, unless_ended, holder.enrolment_id)
        waits_s = (holder.expires_s - context.unix_ns() / 1e9 for holder in holders)
        await next_change([watch], max(0.0, min([REAP_S_MAX, *waits_s])))
