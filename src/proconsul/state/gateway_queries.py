"""Reads of the table of services behind gateways (`gateway-services` in agent/consul/state/catalog.go)."""

from collections.abc import Callable

from msgspec.structs import replace

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.mesh.config_entries.kinds import (
    INGRESS_GATEWAY,
    PROXY_CONFIG_GLOBAL,
    WILDCARD,
    ProxyConfigEntry,
    ServiceConfigEntry,
    TerminatingGatewayConfigEntry,
)
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.state.catalog.queries import CatalogQueries
from proconsul.state.config_entries import ConfigEntryQueries
from proconsul.state.gateways import effective_links
from proconsul.state.tables import GATEWAY_SERVICES, Tables
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps


class GatewayQueries:
    """Answers which services are behind a gateway, and which gateways are in front of a service."""

    __slots__ = ("_catalog", "_entries", "_tables", "_watches")

    def __init__(
        self,
        tables: Callable[[], Tables],
        watches: WatchRegistry,
        catalog: CatalogQueries,
        entries: ConfigEntryQueries,
    ) -> None:
        self._tables = tables
        self._watches = watches
        self._catalog = catalog
        self._entries = entries

    def gateways_of(self, service: str) -> Steps[QueryResult[list[CheckServiceNode]]]:
        """Returns the instances of ingress gateways that listen for a service."""
        t = self._tables()
        index = self._watches.local_index(("gateways-of", go_lower(service))) or 1
        watch = Watch(self._watches, (GATEWAY_SERVICES,))
        names: dict[str, None] = {}
        for row in effective_links(t, t.gateway_names.get(go_lower(service), ())):
            if row.gateway_kind == INGRESS_GATEWAY:
                index = max(index, row.modify_index)
                names[row.gateway.name] = None
        rows: list[CheckServiceNode] = []
        watches = []
        for name in names:
            found = yield from self._catalog.check_service_nodes(name)
            index = max(index, found.index)
            watches.append(found.watch)
            rows += found.value
            yield
        return QueryResult(index, rows, self._catalog.merged(watch, watches))

    def services_of(self, gateway: str) -> QueryResult[list[GatewayService]]:
        """Returns the services behind a gateway. A wildcard means all that have the listener's protocol."""
        t = self._tables()
        name = go_lower(gateway)
        index = max(t.max_index(GATEWAY_SERVICES), self._watches.local_index(GATEWAY_SERVICES), 1)
        watch = Watch(self._watches, (GATEWAY_SERVICES,))
        entries = self._protocol(name)  # all entries have the same index and watch
        keys = (key for key in t.gateway_services if key[0] == name and key[1] != WILDCARD)
        rows = []
        uses_entries = False
        for row in effective_links(t, keys):
            is_wildcard = row.gateway_kind == INGRESS_GATEWAY and row.from_wildcard
            uses_entries |= is_wildcard
            if not is_wildcard or self._protocol(row.service.name).value == row.protocol:
                rows.append(row)
        if uses_entries:
            index = max(index, entries.index)
            watch = watch.merged(entries.watch)
        return QueryResult(index, self._with_host_rewrite(gateway, rows), watch)

    def _with_host_rewrite(self, gateway: str, rows: list[GatewayService]) -> list[GatewayService]:
        """Sets `auto_host_rewrite`. It needs no watch, since a change of the entry renews the rows."""
        entry = self._entries.of_type(TerminatingGatewayConfigEntry, gateway).value
        links = {go_lower(link.name): link for link in (entry and entry.services) or ()}

        def completed(row: GatewayService) -> GatewayService:
            link = links.get(go_lower(row.service.name)) or links.get(WILDCARD)
            if row.gateway_kind == INGRESS_GATEWAY or not link or link.disable_auto_host_rewrite:
                return row
            return replace(row, auto_host_rewrite=True)

        return list(map(completed, rows))

    def _protocol(self, service: str) -> QueryResult[str]:
        """Returns a service's protocol, according to its own defaults and those of all proxies."""
        index, defaults, watch = self._entries.of_type(ServiceConfigEntry, service)
        proxy = self._entries.of_type(ProxyConfigEntry, PROXY_CONFIG_GLOBAL).value
        return QueryResult(index, protocol_of(defaults, proxy), watch)
