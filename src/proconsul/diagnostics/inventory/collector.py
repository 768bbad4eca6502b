"""Fetches the facts about all datacenters. Servers of Consul 1.8 get only calls that they know."""

import asyncio
import math
from collections.abc import Collection, Sequence
from contextlib import suppress
from statistics import median
from typing import NamedTuple

import msgspec

from proconsul.diagnostics.calls.intentions import matches_request
from proconsul.diagnostics.calls.site_facts import DatacenterFacts
from proconsul.diagnostics.client import FAILURES
from proconsul.diagnostics.inventory.branches import require_small
from proconsul.diagnostics.inventory.client import (
    PING_S,
    RESPONSE_TIMEOUT_S,
    InventoryClient,
)
from proconsul.diagnostics.overview.matrix_rows import round_trip_ms
from proconsul.domain.catalog.coordinate import DatacenterMap
from proconsul.domain.catalog.types import API_GATEWAY
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.edge_summary import EdgeQuery
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.history import DATACENTERS_MAX
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.states import ServerReportRequest
from proconsul.domain.federation.topology import RELAYS_MAX, Topology
from proconsul.domain.mesh.config_entries.kinds import (
    ENTRY_TYPES,
    SERVICE_FAILOVER,
    SERVICE_INTENTIONS,
    ConfigEntry,
)
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.federation.status.coverage import report_timeout_s
from proconsul.federation.status.reports import ProbeReport
from proconsul.gossip.core.serf.coordinate import VivaldiCoordinate
from proconsul.rpc import methods
from proconsul.rpc.table import Empty
from proconsul.runtime.workers import compute

ASKED_SPOKES_MAX = 32
"""With more spokes, their routes are taken from the topology, since each would list all gateways."""


class _MeshSettings(NamedTuple):
    entries: Sequence[ConfigEntry]
    intentions: Sequence[Intention]
    roles: Roles
    personal_identities: Collection[str]


async def collect(
    client: InventoryClient, *, with_servers: bool
) -> dict[str, DatacenterFacts | None]:
    """Returns the facts by datacenter. `with_servers` adds Raft's members and routes (`operator:read`)."""
    own: _MeshSettings | None = None
    lock = asyncio.Lock()

    async def settings(name: str) -> _MeshSettings:
        """Returns a datacenter's settings. For a branch it returns ours, since its copy is not trusted."""
        nonlocal own
        if name not in client.branches:
            return await _mesh_settings(client, name)
        async with lock:
            own = own or await _mesh_settings(client, "")
            return own

    async def fetch(name: str) -> DatacenterFacts:
        found = DatacenterFacts(name)
        request = DCSpecificRequest(datacenter=name)
        with_imports = ServiceDumpRequest(datacenter=name, peer_name="")
        dump = await client.call(methods.INTERNAL_SERVICE_DUMP, with_imports)
        entries, intentions, found.roles, found.personal_identities = await settings(name)
        if any(entry.KIND == SERVICE_FAILOVER for entry in entries):
            found.ranking = await client.call(methods.INTERNAL_NEAREST_DATACENTERS, request)
        queries = (await client.call(methods.PREPARED_QUERY_LIST, request)).queries
        await client.check_read_permissions(name, "service", "node", "query")
        found.tunnelled = found.roles.outbound_only - {name}
        topology = client.known.topology or Topology()
        if name in topology.spokes and len(topology.spokes) > ASKED_SPOKES_MAX:
            found.next_hops = dict.fromkeys(client.names, topology.relays)
            found.next_hops |= {to: topology.next_hops(name, to) for to in (name, *topology.relays)}
        else:
            await _add_routes(client, found, with_probes=with_servers)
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
        await compute(found.fill, instances, entries, queries or (), intentions)
        if API_GATEWAY in found.kinds:
            found.published = await _published(client, name)
        return found

    maps = await client.call(methods.COORDINATE_LIST_DATACENTERS, Empty())
    datacenters = await client.everywhere(fetch)
    # Calls to these are unknown, and do not count as failing.
    datacenters |= dict.fromkeys(sorted(client.unasked))
    for found in filter(None, datacenters.values()):
        if found.queries:
            found.nearest = await compute(_nearest, found.name, list(datacenters), maps or ())
    return datacenters


async def _mesh_settings(client: InventoryClient, datacenter: str) -> _MeshSettings:
    kinds = sorted(ENTRY_TYPES.keys() - {SERVICE_INTENTIONS})
    listing = DCSpecificRequest(datacenter=datacenter, kinds=kinds)
    entries = (await client.call(methods.CONFIG_ENTRY_LIST_ALL, listing)).entries
    stored = DCSpecificRequest(datacenter=datacenter, with_datacenters=True, with_destinations=True)
    listed = await client.call(methods.INTENTION_LIST, stored)
    roles = Roles()
    if listed.branches:
        roles = (await client.call(methods.FEDERATION_ROLES, RolesRequest())).roles
    matched = await client.call(methods.INTENTION_MATCH, matches_request(datacenter))
    return _MeshSettings(entries, listed.intentions or (), roles, matched.personal_identities or ())


async def _published(client: InventoryClient, datacenter: str) -> list[tuple[str, str]]:
    """Asks the servers, because the entries of routes need `mesh:read`."""
    query = EdgeQuery(datacenter=datacenter)
    summary = await client.optional("routes of API gateways", methods.EDGE_DESCRIBE, query)
    running = [row for row in (summary.gateways if summary else ()) if row.instances]
    return [(gateway.name, backend) for gateway in running for backend in gateway.backends]


async def _add_routes(
    client: InventoryClient, found: DatacenterFacts, *, with_probes: bool
) -> None:
    with suppress(*FAILURES):  # there are no federation states
        request = DCSpecificRequest(datacenter=found.name)
        gateways = await client.call(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, request)
        found.next_hops = gateways.next_hops or {}
        found.tunnelled = frozenset(gateways.outbound_only or ()) - {found.name}
        found.is_behind_http_proxy = bool(gateways.is_behind_http_proxy)
    if with_probes and found.next_hops:
        found.used_hops = await _used_hops(client, found.name)


async def _used_hops(client: InventoryClient, name: str) -> dict[str, tuple[str, float | None]]:
    """A datacenter of another release may not be able to say, but its other facts still count."""
    request = ServerReportRequest(datacenter=name, neighbours_only=True)
    timeout_s = max(RESPONSE_TIMEOUT_S, report_timeout_s(len(client.names)))
    response = await client.optional(
        "routes in use", methods.INTERNAL_FEDERATION_SURVEY, request, timeout_s
    )
    if response is None:
        return {}
    try:
        report = msgspec.json.decode(response.document, type=ProbeReport)
    except msgspec.DecodeError as error:
        reason = f"The routes in use are unknown, because its report cannot be read: {error}"
        client.gaps.append(
            FindingRow.of(
                requests.CANNOT_PROBE.found(
                    reason, datacenter=name, remedy=requests.USE_SAME_VERSION
                )
            )
        )
        return {}
    return {to: (row.via or to, round_trip_ms(row)) for to, row in report.routes.items()}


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
