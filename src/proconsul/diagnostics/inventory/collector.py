"""Fetches the facts about all datacenters. Servers of Consul 1.8 get only calls that they know."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from statistics import median

import msgspec

from proconsul.diagnostics.inventory.branches import require_small
from proconsul.diagnostics.inventory.client import FAILURES, PING_S, InventoryClient
from proconsul.diagnostics.inventory.facts import DatacenterFacts
from proconsul.diagnostics.overview.matrix_rows import round_trip_ms
from proconsul.domain.base import prepared
from proconsul.domain.catalog.coordinate import DatacenterMap
from proconsul.domain.federation.history import DATACENTERS_MAX
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.states import ServerReportRequest
from proconsul.domain.federation.topology import RELAYS_MAX
from proconsul.domain.mesh.config_entries.kinds import (
    ENTRY_TYPES,
    SERVICE_FAILOVER,
    SERVICE_INTENTIONS,
)
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.federation.status.reports import ProbeReport
from proconsul.gossip.core.serf.coordinate import VivaldiCoordinate
from proconsul.rpc import methods
from proconsul.rpc.table import Empty
from proconsul.runtime.workers import compute
from proconsul.util.errors import WireError


async def collect(
    client: InventoryClient, *, with_servers: bool
) -> dict[str, DatacenterFacts | None]:
    """Returns the facts by datacenter. `with_servers` adds Raft's members and routes (`operator:read`)."""

    async def fetch(name: str) -> DatacenterFacts:
        found = DatacenterFacts(name)
        request = DCSpecificRequest(datacenter=name)
        with_imports = ServiceDumpRequest(datacenter=name, peer_name="")
        dump = await client.call(methods.INTERNAL_SERVICE_DUMP, with_imports)
        kinds = sorted(ENTRY_TYPES.keys() - {SERVICE_INTENTIONS})
        # The centre writes the entries and intentions of a branch, whose own copy may be anything.
        source = "" if name in client.branches else name
        listing = DCSpecificRequest(datacenter=source, kinds=kinds)
        entries = (await client.call(methods.CONFIG_ENTRY_LIST_ALL, listing)).entries
        if any(entry.KIND == SERVICE_FAILOVER for entry in entries):
            found.ranking = await client.call(methods.INTERNAL_NEAREST_DATACENTERS, request)
        queries = (await client.call(methods.PREPARED_QUERY_LIST, request)).queries
        with_datacenters = DCSpecificRequest(datacenter=source, with_datacenters=True)
        listed = await client.call(methods.INTENTION_LIST, with_datacenters)
        intentions = listed.intentions
        if listed.branches:
            found.roles = (await client.call(methods.FEDERATION_ROLES, RolesRequest())).roles
        await client.check_read_permissions(name, "service", "node", "query")
        with suppress(*FAILURES):  # there are no federation states
            gateways = await client.call(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, request)
            found.next_hops = gateways.next_hops or {}
        if with_servers and found.next_hops:
            found.used_hops = await _used_hops(client, name)
        if with_servers:
            raft = await client.optional(
                "servers", methods.OPERATOR_RAFT_GET_CONFIGURATION, request
            )
            found.servers = (raft and raft.servers) or ()
            with suppress(*FAILURES):  # ACLs are off, or there is no leader
                status = await client.call(methods.ACL_REPLICATION_STATUS, request, PING_S)
                found.lacks_token_replication = status.replication_type == "policies"
        instances = [*(dump.nodes or ()), *(dump.imported_nodes or ())]
        if name in client.branches:
            await compute(require_small, instances, queries or ())
            found.ranking = found.ranking[:DATACENTERS_MAX]
            found.next_hops = {to: hops[: RELAYS_MAX + 1] for to, hops in found.next_hops.items()}
        await compute(found.fill, instances, entries, queries or (), intentions or ())
        return found

    maps = await client.call(methods.COORDINATE_LIST_DATACENTERS, Empty())
    datacenters = await client.everywhere(fetch)
    datacenters |= dict.fromkeys(
        sorted(client.unasked)
    )  # Calls to them are unknown, and do not fail.
    for found in filter(None, datacenters.values()):
        found.nearest = await compute(_nearest, found.name, list(datacenters), maps or ())
    return datacenters


async def _used_hops(client: InventoryClient, name: str) -> dict[str, tuple[str, float | None]]:
    request = ServerReportRequest(datacenter=name)
    response = await client.optional("routes in use", methods.INTERNAL_FEDERATION_SURVEY, request)
    if response is None:
        return {}
    try:
        report = msgspec.json.decode(response.document, type=prepared(ProbeReport))
    except msgspec.DecodeError as error:
        raise WireError(f"its report cannot be read: {error}") from None
    return {
        row.datacenter: (row.via or row.datacenter, round_trip_ms(row))
        for row in report.status.datacenters
    }


def _nearest(origin: str, names: list[str], maps: Sequence[DatacenterMap]) -> list[str]:
    """Returns the other datacenters by the median distance between their servers and those of `origin`."""
    positions = {
        area.datacenter: [
            VivaldiCoordinate(tuple(coord.vec), coord.error, coord.adjustment, coord.height)
            for server in area.coordinates or ()
            if (coord := server.coord) is not None and coord.vec
        ]
        for area in maps
    }
    distances_s = {}
    for name in names:
        ours = positions.get(origin, ())
        theirs = positions.get(name, ())
        known = [here.distance_to(there) for here in ours for there in theirs]
        distances_s[name] = median(known) if known else math.inf
    return sorted(set(names) - {origin}, key=lambda name: (distances_s[name], name))
