"""Finds the running services whose protocol a change of the primary's config entries can alter.

Only each site knows them: a registration can set its own protocol, and so can `services add` in a branch.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import CONNECT_PROXY, NodeService
from proconsul.domain.enrolment.grants import branch_mark
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.gateways import services_behind
from proconsul.domain.mesh.local_listeners import OUTBOUND_ONLY
from proconsul.domain.mesh.requests import entry_query
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.rpc import methods

_SIDECAR_SUFFIX = "-sidecar-proxy"


class ProtocolFollower(GoStruct, frozen=True):
    """A service that accepts calls of the mesh in one datacenter."""

    name: str
    datacenter: str
    branch_protocol: str = ""
    """The `-protocol` that it has chosen in a branch. Only the primary's `service-defaults` replace it."""


class ProtocolFollowers(GoStruct, frozen=True):
    """The response for all datacenters."""

    services: list[ProtocolFollower]
    unknown: list[str]
    """The datacenters that have not responded."""


async def protocol_followers(client: InventoryClient) -> ProtocolFollowers:
    """Asks all datacenters concurrently. Raises one of `FAILURES` if even their names are unknown."""
    found = await client.everywhere(partial(_followers_in, client))
    return ProtocolFollowers(
        services=[row for rows in found.values() for row in rows or ()],
        unknown=sorted({name for name, rows in found.items() if rows is None} | client.unasked),
    )


async def _followers_in(client: InventoryClient, datacenter: str) -> list[ProtocolFollower]:
    request = DCSpecificRequest(datacenter=datacenter)
    registered = set((await client.call(methods.CATALOG_LIST_SERVICES, request)).services or ())
    of_proxies = ServiceDumpRequest(
        datacenter=datacenter, service_kind=CONNECT_PROXY, use_service_kind=True
    )
    dump = await client.call(methods.INTERNAL_SERVICE_DUMP, of_proxies)
    names = set(_behind_sidecars([row.service for row in dump.nodes or ()], registered))
    is_branch = datacenter in client.branches
    # Only a branch has protocols of its own, and only other datacenters get terminating gateways.
    query = entry_query(
        c.SERVICE_DEFAULTS if is_branch else c.TERMINATING_GATEWAY, datacenter=datacenter
    )
    chosen = {}
    for entry in (await client.call(methods.CONFIG_ENTRY_LIST, query)).entries:
        if isinstance(entry, c.ServiceConfigEntry) and entry.meta == branch_mark(datacenter):
            chosen[entry.name] = entry.protocol
        names |= registered & {link.service.name for link in services_behind(entry)}
    return [ProtocolFollower(name, datacenter, chosen.get(name, "")) for name in sorted(names)]


def _behind_sidecars(proxies: list[NodeService], registered: set[str]) -> Iterator[str]:
    """A token without `node:read` sees no instances, but still the usual names of their sidecars."""
    for proxy in proxies:
        has_own = "protocol" in map(str.lower, proxy.proxy.config or ())
        if not (has_own or OUTBOUND_ONLY in (proxy.meta or {})):
            yield proxy.proxy.destination_service_name
    for name in registered - {proxy.service for proxy in proxies}:
        if name.endswith(_SIDECAR_SUFFIX):
            yield name.removesuffix(_SIDECAR_SUFFIX)
