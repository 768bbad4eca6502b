"""Finds the running services whose protocol a change of the primary's config entries can alter.

Only each site knows them: a registration can set its own protocol, and so can `services add` in a branch.
"""

from collections.abc import Mapping
from functools import partial

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import CONNECT_PROXY, SIDECAR_SUFFIX, NodeService
from proconsul.domain.enrolment.grants import branch_mark
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.resolve import resolve
from proconsul.domain.mesh.gateways import services_behind
from proconsul.domain.mesh.local_listeners import OUTBOUND_ONLY
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.rpc import methods
from proconsul.util.gocase import go_lower

_KINDS = [c.PROXY_DEFAULTS, c.SERVICE_DEFAULTS, c.TERMINATING_GATEWAY]


class InheritingService(GoStruct, frozen=True):
    """A service that accepts calls of the mesh in one datacenter."""

    name: str
    datacenter: str
    branch_protocol: str = ""
    """The `-protocol` that it has chosen in a branch. Only the primary's `service-defaults` replace it."""


class InheritingServices(GoStruct, frozen=True):
    """The response for all datacenters."""

    services: list[InheritingService]
    unknown: list[str]
    """The datacenters that have not responded."""


async def inheriting_services(client: InventoryClient) -> InheritingServices:
    """Asks all datacenters concurrently. Raises one of `FAILURES` if even their names are unknown."""
    found = await client.everywhere(partial(_services_in, client))
    return InheritingServices(
        services=[row for rows in found.values() for row in rows or ()],
        unknown=sorted({name for name, rows in found.items() if rows is None} | client.unasked),
    )


async def _services_in(client: InventoryClient, datacenter: str) -> list[InheritingService]:
    request = DCSpecificRequest(datacenter=datacenter)
    registered = set((await client.call(methods.CATALOG_LIST_SERVICES, request)).services or ())
    of_proxies = ServiceDumpRequest(
        datacenter=datacenter, service_kind=CONNECT_PROXY, use_service_kind=True
    )
    dump = await client.call(methods.INTERNAL_SERVICE_DUMP, of_proxies)
    of_entries = DCSpecificRequest(datacenter=datacenter, kinds=_KINDS)
    entries = (await client.call(methods.CONFIG_ENTRY_LIST_ALL, of_entries)).entries
    stored = {(entry.KIND, go_lower(entry.name)): entry for entry in entries}
    proxies = [row.service for row in dump.nodes or ()]
    names = {
        proxy.proxy.destination_service_name
        for proxy in proxies
        if OUTBOUND_ONLY not in (proxy.meta or {}) and not _has_own_protocol(proxy, stored)
    }
    # A token without `node:read` sees no instances, but still the usual names of their sidecars.
    hidden = registered - {proxy.service for proxy in proxies}
    names |= {name.removesuffix(SIDECAR_SUFFIX) for name in hidden if name.endswith(SIDECAR_SUFFIX)}
    names |= registered & {link.service.name for row in entries for link in services_behind(row)}
    chosen = {
        entry.name: entry.protocol
        for entry in entries
        if isinstance(entry, c.ServiceConfigEntry) and entry.meta == branch_mark(datacenter)
    }
    return [InheritingService(name, datacenter, chosen.get(name, "")) for name in sorted(names)]


def _has_own_protocol(proxy: NodeService, stored: Mapping[tuple[str, str], c.ConfigEntry]) -> bool:
    """Returns True if the registration sets its own protocol.

    Agents copy the protocol of the entries into the catalog, so only a different value proves that.
    """
    request = ServiceConfigRequest(name=proxy.proxy.destination_service_name)
    central = resolve(request, lambda kind, name: stored.get((kind, go_lower(name))))
    registered = (proxy.proxy.config or {}).get("protocol")
    return bool(registered) and registered != (central.proxy_config or {}).get("protocol")
