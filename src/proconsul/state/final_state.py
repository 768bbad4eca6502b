"""Whether config entries fit together after several of them have changed at once (see `gitops`).

The rules are those for a single change in `config_graph`, `intention_graph` and `export_graph`. But they
apply only to the final state, so no valid order of the changes has to exist. For example, a resolver and its
splitter can go from the subsets v1 and v2 to v2 and v3, although either write alone would be refused.

Each chain is compiled once, however many of the changes concern it.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.config_entries.proxy_defaults import default_protocol
from proconsul.domain.mesh.discovery_chain.graph import ChainError
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.state import config_graph, export_graph, intention_graph
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables

type _Lookup = Callable[[str, str], c.ConfigEntry | None]
_AFFECTING_CHAINS = (c.PROXY_DEFAULTS, c.SERVICE_DEFAULTS, *c.LINKING_KINDS)


class Misfit(NamedTuple):
    """Why a final state is refused. `key` is the entry that is wrong, or a change that makes another so."""

    key: EntryKey
    reason: str


class AffectedChains(NamedTuple):
    """The chains and the ingress gateways that changes may break, each with the key of one such change."""

    services: dict[str, EntryKey]
    gateways: dict[EntryKey, EntryKey]


def affected_chains(t: Tables, replaced: Mapping[EntryKey, c.ConfigEntry | None]) -> AffectedChains:
    """Returns what has to be checked. A chain is blamed on a change of its own service if there is one."""
    affected = AffectedChains({}, {})
    for key, old in replaced.items():
        if (entry := t.config_entries.get(key) or old) is None or key[0] not in _AFFECTING_CHAINS:
            continue
        if key[0] == c.INGRESS_GATEWAY:
            others = [key] if key in t.config_entries else []
        elif key[0] == c.PROXY_DEFAULTS:
            others = list(t.config_entries)
        else:
            others = t.referring_to(entry.name)
            affected.services[entry.name] = key
        for other in others:
            if other[0] == c.INGRESS_GATEWAY:
                affected.gateways.setdefault(other, other if other in replaced else key)
            elif other[0] in c.CHAIN_KINDS:
                affected.services.setdefault(t.config_entries[other].name, key)
    for gateway, key in affected.gateways.items():
        for service in sorted(t.config_entries[gateway].related_services()):
            affected.services.setdefault(service, key)
    return affected


def misfits(t: Tables, replaced: Mapping[EntryKey, c.ConfigEntry | None]) -> Iterator[Misfit]:
    """Yields why the tables are invalid after some changes. All servers find the same first reason.

    `replaced` has the former version of each changed entry, or None for a new one.
    """

    def after(kind: str, name: str) -> c.ConfigEntry | None:
        return t.config_entries.get(entry_key(kind, name))

    def before(kind: str, name: str) -> c.ConfigEntry | None:
        return replaced.get(entry_key(kind, name), after(kind, name))

    affected = affected_chains(t, replaced)
    yield from _of_single_entries(t, replaced)
    if broken := list(_of_chains(t, affected, ChainEntries.of(after))):
        yield from broken
        return  # The other checks would repeat these errors.
    if intention_graph.applies(t):
        yield from _of_intentions(t, replaced, before, after)
    yield from _of_exports(t, affected, before, after)


def _of_single_entries(
    t: Tables, replaced: Mapping[EntryKey, c.ConfigEntry | None]
) -> Iterator[Misfit]:
    for key, old in replaced.items():
        if (entry := t.config_entries.get(key)) is None:
            continue
        if problem := config_graph.permissive_problem(t, entry, old):
            yield Misfit(key, problem.reason)
        if problem := config_graph.other_gateway_problem(t, entry.KIND, entry.name):
            yield Misfit(key, problem.reason)
        protocol = default_protocol(entry) if isinstance(entry, c.ProxyConfigEntry) else None
        if isinstance(protocol, list | dict):
            yield Misfit(key, "the protocol in Config must be a string")
        if entry.KIND == c.EXPORTED_SERVICES:
            yield from (Misfit(key, reason) for _, reason in export_graph.unsafe_chains(t))


def _of_chains(t: Tables, affected: AffectedChains, entries: ChainEntries) -> Iterator[Misfit]:
    chains = {}
    for service, key in sorted(affected.services.items()):
        try:
            loaded = config_graph.as_consul_loads(service, entries)
            chains[service] = config_graph.compiled(service, loaded)
        except (ChainError, StateError) as error:
            yield Misfit(key, str(error))
    if len(chains) < len(affected.services):
        return
    for gateway_key, key in sorted(affected.gateways.items()):
        gateway = t.config_entries[gateway_key]
        assert isinstance(gateway, c.IngressGatewayConfigEntry)
        try:
            config_graph.check_listeners(gateway, chains, is_proposed=key == gateway_key)
        except StateError as error:
            yield Misfit(key, str(error))


def _of_intentions(
    t: Tables, replaced: Mapping[EntryKey, c.ConfigEntry | None], before: _Lookup, after: _Lookup
) -> Iterator[Misfit]:
    """An unchanged entry that did not fit before is no reason to refuse other changes."""
    for entry in t.intention_entries():
        key = entry_key(entry.KIND, entry.name)
        problem = intention_graph.misfit(entry, after)
        if problem and (key in replaced or not intention_graph.misfit(entry, before)):
            yield Misfit(key, problem.reason)


def _of_exports(
    t: Tables, affected: AffectedChains, before: _Lookup, after: _Lookup
) -> Iterator[Misfit]:
    """A peer knows the targets only of the services that were exported before."""
    routed = export_graph.routed_names(t)
    exported = export_graph.exported_names(after(*export_graph.EXPORTS), routed)
    known = export_graph.exported_names(before(*export_graph.EXPORTS), routed)
    old = ChainEntries.of(before)
    new = ChainEntries.of(after)
    for service in sorted(exported & affected.services.keys()):
        problem = export_graph.chain_problem(service, new)
        if problem is None and service in known:
            problem = export_graph.new_target_problem(service, old, new)
        if problem:
            yield Misfit(affected.services[service], problem.reason)
