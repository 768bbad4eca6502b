"""Checks that the discovery chains of services are safe to export (`agent/consul/state/config_entry.go`).

A peer reaches only our own datacenter, and verifies the names of a TCP service's targets itself. So an
exported chain must not lead elsewhere, and one for TCP must not gain targets. Consul's state machine refuses
such changes, and ours must refuse the same ones. An unsafe chain can be stored nevertheless: Consul does not
check every chain that a change affects, and a secondary copies whatever the primary has. `state.exports`
leaves such a chain out.

For a copy of the primary's entry, our leader turns the check off in the command, unless a server is Consul's.
The commands of our builds without peering are not checked either, so that their logs keep their effect. They
are recognised by the `Hash` that Consul has since 1.16.4. If an earlier Consul wrote `exported-services`, and
such a build then accepted an unsafe chain, a replay of its log refuses that write.
"""

from collections.abc import Iterator

from msgspec import UNSET

from proconsul.domain.codec.unknown_fields import Unknown
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.exported_services import EXPORTS_NAME
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.messages import protects_exports
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS, ChainError
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.state.config_graph import (
    affected_chains,
    as_consul_loads,
    checked_graph,
    loaded_resolvers,
)
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables
from proconsul.util.goquote import go_quote as quote
from proconsul.util.refusal import Refusal

EXPORTS = entry_key(c.EXPORTED_SERVICES, EXPORTS_NAME)


def applies(t: Tables, command: bytes, unknown: Unknown | None) -> bool:
    """Returns False if a command must be applied without `check`. `unknown` belongs to its entry.

    Our builds without peering kept Consul's `exported-services` but did not check, and their logs must keep
    their effect. Their commands lack the `Hash` that the same Consul has put into all of its own.
    """
    if (decided := protects_exports(command)) is not UNSET:
        return decided
    of_exports = t.unknown.get((MessageType.CONFIG_ENTRY, EXPORTS))
    return b"Hash" in (unknown or ()) or b"Hash" not in (of_exports or ())


def check(t: Tables, kind: str, name: str, proposed: c.ConfigEntry | None) -> None:
    """Raises `StateError` with Consul's message if the entry (None: its deletion) must be refused."""
    if kind == c.EXPORTED_SERVICES:
        for _, reason in unsafe_chains(t, proposed) if proposed else ():
            raise StateError(reason)
        return
    if EXPORTS not in t.config_entries:
        return
    old = _stored(t)
    new = ChainEntries.of(
        lambda *key: proposed if key == (kind, name) else t.config_entries.get(entry_key(*key))
    )
    # For the wildcard, Consul takes an entry of any kind for a chain that appears or disappears.
    routed = routed_names(t) | {name} if proposed else routed_names(t) - {name}
    exported = exported_names(t.config_entries[EXPORTS], routed)
    for service in sorted(exported & _checked_chains(t, kind, name, proposed)):
        if problem := chain_problem(service, new) or new_target_problem(service, old, new):
            raise StateError(problem.reason)


def unsafe_chains(t: Tables, exports: c.ConfigEntry | None = None) -> Iterator[tuple[str, str]]:
    """Yields (service, problem) for the entry `exported-services`, by default for the stored one."""
    entries = _stored(t)
    for service in sorted(
        exported_names(exports or t.config_entries.get(EXPORTS), routed_names(t))
    ):
        if problem := chain_problem(service, entries):
            yield service, problem.reason


def routed_names(t: Tables) -> set[str]:
    """Returns the services that have a router, a splitter or a resolver."""
    return {entry.name for key, entry in t.config_entries.items() if key[0] in c.CHAIN_KINDS}


def chain_problem(service: str, entries: ChainEntries) -> Refusal | None:
    """Returns why a service's chain cannot be exported, or None. Failover to a peer is allowed but unused."""
    for resolver in filter(None, map(entries.resolver, sorted(loaded_resolvers(service, entries)))):
        redirect = resolver.redirect
        failovers = (resolver.failover or {}).values()
        if redirect and (redirect.datacenter or redirect.peer):
            found = f"cross-{'datacenter' if redirect.datacenter else 'peer'} resolver redirect"
        elif any(
            to.datacenters or any(target.datacenter for target in to.targets or ())
            for to in failovers
        ):
            found = "cross-datacenter failover"
        else:
            continue
        return Refusal(f"peer exported service {quote(service)} contains {found}")
    return None


def _stored(t: Tables) -> ChainEntries:
    return ChainEntries.of(lambda *key: t.config_entries.get(entry_key(*key)))


def exported_names(entry: c.ConfigEntry | None, routed: set[str]) -> set[str]:
    """Returns the services that are exported to any peer, even to one that does not exist."""
    rows = entry.services if isinstance(entry, c.ExportedServicesConfigEntry) else None
    names = {row.name for row in rows or () if any(to.peer for to in row.consumers or ())}
    return names - {c.WILDCARD} | routed if c.WILDCARD in names else names


def _checked_chains(t: Tables, kind: str, name: str, proposed: c.ConfigEntry | None) -> set[str]:
    """Returns the chains that Consul compiles for a change. Most changes include all that have intentions."""
    is_misnamed = kind == c.PROXY_DEFAULTS and name != c.PROXY_CONFIG_GLOBAL
    if kind in (c.MESH, c.SERVICE_FAILOVER) or is_misnamed:
        return set()
    if kind in (c.INGRESS_GATEWAY, c.SERVICE_INTENTIONS):
        own = {name} if kind == c.SERVICE_INTENTIONS else set()
        return own | proposed.related_services() if proposed else set()
    services, _ = affected_chains(t, kind, name, proposed)
    return services | {entry.name for entry in t.intention_entries()}


def new_target_problem(service: str, old: ChainEntries, new: ChainEntries) -> Refusal | None:
    """Returns the error if a TCP service gets a target whose name the peer's proxies would not accept."""
    if not any((new.resolver(service), old.resolver(service), old.splitter(service))):
        return None  # it leads to the service itself, before and afterwards
    try:
        protocol, targets = _targets(service, new)
        known = {} if protocol in HTTP_PROTOCOLS else _targets(service, old)[1]
    except ChainError as error:
        return Refusal(f"error compiling current discovery chain for {quote(service)}: {error}")
    added = [target for identity, target in targets.items() if identity not in known]
    if protocol in HTTP_PROTOCOLS or not added:
        return None
    return Refusal(
        f"peer exported service {quote(service)} uses protocol={quote(protocol)} and cannot "
        f"introduce new discovery chain targets like {quote(added[0])}"
    )


def _targets(service: str, entries: ChainEntries) -> tuple[str, dict[tuple[str, ...], str]]:
    """Returns a chain's protocol, and the IDs of its targets by SPIFFE identity, without the failovers."""
    graph = checked_graph(service, as_consul_loads(service, entries), partition="default")
    graph.assemble()
    failovers = {target for node in graph.nodes.values() for target in node.failover}
    return graph.protocol, {
        (target.service, target.peer, "" if target.peer else target.datacenter): target.id
        for target in graph.targets.values()
        if target.id not in failovers
    }
