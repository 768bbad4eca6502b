"""Predicts which addresses of a peer our mesh gateways refuse. It resolves no host names."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.causes import peering as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.mesh.call.route import gateway_mode_of
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.peering.types import Peering
from proconsul.mesh.proxycfg import address_rules as rules
from proconsul.peering.addresses import through_gateways
from proconsul.peering.status.report import listed, quoted
from proconsul.state.store import Store
from proconsul.util.address import Address, host_port, parse_host_port
from proconsul.util.steps import Steps

_LOCAL = "local"


@dataclass(frozen=True, slots=True)
class GatewayRules:
    """What our mesh gateways refuse, with an element of `own` for each distinct setting."""

    own: frozenset[rules.OwnAddresses]
    carry_calls: bool
    """True if a registration or a config entry has the gateway mode `local`."""

    def refused(self, addresses: Iterable[Address]) -> set[Address]:
        """Returns the addresses that at least one gateway leaves out."""
        return {at for at in addresses if any(own.includes(*at) for own in self.own)}


def read_gateway_rules(store: Store) -> Steps[GatewayRules]:
    """Returns the rules that the gateways derive from the present catalog."""
    hosts = set(rules.of_machines(store.tables.nodes.values()))
    modes = set[str]()
    for row in (yield from store.catalog.service_dump()).value:
        service = row.service
        if service.connect.native or service.kind not in (catalog.TYPICAL, catalog.MESH_GATEWAY):
            hosts |= rules.of_proxies([row]).hosts
            modes.add(service.proxy.mesh_gateway.mode)
            modes.update(upstream.mesh_gateway.mode for upstream in service.proxy.upstreams or ())
        yield
    modes.update(map(gateway_mode_of, store.tables.config_entries.values()))
    defaults = store.config_entries.of_type(kinds.ProxyConfigEntry, "global").value
    gateways = store.catalog.mesh_gateways().value
    configs = ([defaults and defaults.config, row.service.proxy.config] for row in gateways)
    shared = {rules.read_networks(config, rules.PEERING_DESTINATIONS)[0] for config in configs}
    own = rules.OwnAddresses(frozenset(hosts), rules.of_gateways(gateways))
    return GatewayRules(frozenset(own._replace(shared=each) for each in shared), _LOCAL in modes)


def route_problem(store: Store, peering: Peering, gateways: GatewayRules) -> Steps[Finding | None]:
    """Returns a problem if the gateways refuse an address of the peer. It is a warning unless they use it."""
    rows = (yield from store.catalog_of(peering.name).service_dump(catalog.CONNECT_PROXY)).value
    of_calls = gateways.refused({row.best_address(wan=True) for row in rows})
    of_stream = set[Address]()
    for address in peering.addresses if through_gateways(store).value else ():
        with suppress(ValueError):
            of_stream |= gateways.refused([parse_host_port(address)])
    if not (refused := [quoted(host_port(at)) for at in sorted(of_calls | of_stream)]):
        return None
    is_used = of_stream or gateways.carry_calls
    return (causes.ADDRESS_REFUSED if is_used else causes.ADDRESS_SHARED).found(
        f"our mesh gateways do not forward to the peer at {listed(refused)}, because an agent, proxy or"
        " gateway of ours is registered there",
        peer=peering.name,
    )
