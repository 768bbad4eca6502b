"""Finds the names that a write adds to intentions or routing, and that no service or peer has.

It looks up only names that the token may read, and asks other datacenters only for those that ours lacks.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from proconsul.diagnostics.client import FAILURES
from proconsul.diagnostics.inventory.client import PING_S, InventoryClient
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.errors import DisabledError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.edge.binding import RouteEntry, backends_of
from proconsul.domain.mesh.intentions.added_names import added_destination, added_sources
from proconsul.domain.mesh.intentions.dotted_names import DottedName
from proconsul.domain.mesh.intentions.types import DENY, WILDCARD, Intention
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering.requests import PeeringQuery
from proconsul.domain.review.types import UNMATCHED, Remark, Review
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote


class AddedName(NamedTuple):
    """The name of a service of our own cluster in an intention."""

    text: str
    is_source: bool
    is_denied: bool
    in_entry: bool


def names_in_entry(entry: c.ConfigEntry, stored: c.ConfigEntry | None) -> Iterator[AddedName]:
    """Yields the names that an entry of any kind adds to its stored version."""
    sources = added_sources(entry, stored)
    if name := added_destination(entry, stored):
        yield AddedName(name, False, any(row.action == DENY for row in sources), True)
    yield from (
        AddedName(row.name, True, row.action == DENY, True) for row in sources if not row.peer
    )


def names_in_intention(new: Intention, old: Intention | None) -> Iterator[AddedName]:
    """Yields the names that an intention adds to the one that it replaces."""
    if old is None:
        yield AddedName(new.destination_name, False, new.denies_everything, False)
    if not new.source_peer and (old is None or old.source_name != new.source_name):
        yield AddedName(new.source_name, True, new.denies_everything, False)


async def review_names(
    context: ServerContext,
    client: InventoryClient,
    authorizer: Authorizer,
    added: Iterable[AddedName],
) -> Review:
    """Refuses an unregistered name that has a site or a peer in it. Any other may be registered later."""
    names = [name for name in dict.fromkeys(added) if name.text != WILDCARD]
    missing, where = await _find_missing(context, client, authorizer, {row.text for row in names})
    absent = [name for name in names if name.text in missing]
    if mistakes := list(filter(None, (_mistake(context, name) for name in absent))):
        return Review("\n".join(mistakes))
    remarks = [_unregistered(name, where) for name in absent]
    for name in names:
        if not authorizer.service_read(name.text) and _mistake(context, name):
            text = f"{go_quote(name.text)} names no site or peer: it matches only that whole name."
            remarks.append(Remark(UNMATCHED, text, is_warning=True))
    return Review(remarks=tuple(remarks))


async def backend_remarks(
    context: ServerContext,
    client: InventoryClient,
    authorizer: Authorizer,
    changed: Mapping[EntryKey, c.ConfigEntry | None],
) -> list[Remark]:
    """Warns of missing services that the changed entries newly name, as a backend or for a failover.

    A name with a router, a splitter or a resolver of its own needs no instances.
    """
    stored = context.store.config_entries.find

    def has_chain(name: str) -> bool:
        return any(changed.get(entry_key(kind, name), stored(kind, name)) for kind in c.CHAIN_KINDS)

    effects: dict[str, str] = {}
    for key, entry in changed.items():
        before = stored(*key)
        for name in _backends(entry) - _backends(before):
            effects[name] = "the calls that go there will fail"
        if isinstance(entry, c.ServiceFailoverConfigEntry) and before is None:
            effects.setdefault(entry.name, "this failover applies only to one that is added later")
    names = {name for name in effects if name != WILDCARD and not has_chain(name)}
    missing, where = await _find_missing(context, client, authorizer, names)
    texts = (
        f"No service {go_quote(name)} is registered {where}, so {effects[name]}."
        for name in sorted(missing)
    )
    return [Remark(UNMATCHED, text, is_warning=True) for text in texts]


def export_remarks(
    context: ServerContext, authorizer: Authorizer, changed: Mapping[EntryKey, c.ConfigEntry | None]
) -> Iterator[Remark]:
    """Warns of exports to peers that our datacenter does not have."""
    for entry in changed.values():
        if isinstance(entry, c.ExportedServicesConfigEntry) and authorizer.peering_read():
            peers = {to.peer for row in entry.services or () for to in row.consumers or ()}
            for peer in sorted(peers - {""}):
                if context.store.peerings.get(peer).value is None:
                    text = (
                        f"{context.datacenter} has no peer {go_quote(peer)}, so its exports apply"
                        " only to one that is added later."
                    )
                    yield Remark(UNMATCHED, text, is_warning=True)


async def peer_remarks(
    context: ServerContext,
    client: InventoryClient,
    authorizer: Authorizer,
    changed: Mapping[EntryKey, c.ConfigEntry | None],
) -> list[Remark]:
    """Warns of the peers that intentions and resolvers newly name, and that no datacenter has.

    These entries may name a peer of any datacenter, so there is no warning unless all have responded.
    """
    stored = context.store.config_entries.find
    added = set[str]()
    for key, entry in changed.items():
        added |= _peers(entry) - _peers(stored(*key))
    absent = {peer for peer in added if context.store.peerings.get(peer).value is None}
    if not (absent and authorizer.peering_read()):
        return []

    async def peers_of(datacenter: str) -> list[str]:
        try:
            listed = await client.call(methods.PEERING_LIST, PeeringQuery(datacenter=datacenter))
        except DisabledError:
            return []
        return [row.name for row in listed.peerings or ()]

    known, silent = await _names_elsewhere(context, client, peers_of)
    texts = (
        f"No datacenter has a peer {go_quote(peer)}, so that name matches only one that is added later."
        for peer in sorted(absent)
        if not silent and go_lower(peer) not in known
    )
    return [Remark(UNMATCHED, text, is_warning=True) for text in texts]


def _peers(entry: c.ConfigEntry | None) -> set[str]:
    """Returns the peers that the sources of intentions or the targets of a resolver name."""
    if isinstance(entry, c.ServiceIntentionsConfigEntry):
        return {source.peer for source in entry.sources or () if source.peer}
    if isinstance(entry, c.ServiceResolverConfigEntry):
        failovers = (entry.failover or {}).values()
        targets = [entry.redirect, *(to for row in failovers for to in row.alternatives())]
        return {target.peer for target in targets if target and target.peer}
    return set()


def _backends(entry: c.ConfigEntry | None) -> set[str]:
    """Returns the services of our own cluster to which an entry sends calls."""
    if isinstance(entry, RouteEntry):
        return backends_of(entry)
    if isinstance(entry, c.TerminatingGatewayConfigEntry | c.ExportedServicesConfigEntry):
        return {service.name for service in entry.services or ()} - {WILDCARD}
    if isinstance(entry, c.ServiceResolverConfigEntry) and entry.redirect and entry.redirect.peer:
        return set()
    return entry.related_services() if entry else set()


async def _find_missing(
    context: ServerContext, client: InventoryClient, authorizer: Authorizer, names: set[str]
) -> tuple[set[str], str]:
    """Returns the readable names that no service has, and a phrase for where it has looked."""
    readable = filter(authorizer.service_read, names)
    absent = {name for name in readable if not _is_known_here(context, name)}

    async def services_of(datacenter: str) -> list[str]:
        request = DCSpecificRequest(datacenter=datacenter)
        listed = (await client.call(methods.CATALOG_LIST_SERVICES, request)).services or ()
        return [*listed, *(go_lower(name).removesuffix(SIDECAR_SUFFIX) for name in listed)]

    registered, silent = (
        await _names_elsewhere(context, client, services_of) if absent else (set(), [])
    )
    where = "in a datacenter that has responded" if silent else "in any datacenter"
    return {name for name in absent if go_lower(name) not in registered}, where


def _is_known_here(context: ServerContext, name: str) -> bool:
    """A sidecar without its application counts, and so do a person, a declared device, and a
    destination outside the mesh."""
    store = context.store
    declared = store.config_entries.all_of_type(c.DevicesConfigEntry).value
    defaults = store.config_entries.find(c.SERVICE_DEFAULTS, name)
    return (
        any(map(store.catalog.has_service, (name, name + SIDECAR_SUFFIX)))
        or bool(store.tables.connect_names.get(go_lower(name)))
        or name in store.metadata.personal_identities().value
        or any(name in entry.names for entry in declared)
        or (isinstance(defaults, c.ServiceConfigEntry) and bool(defaults.destination))
    )


async def _names_elsewhere(
    context: ServerContext, client: InventoryClient, fetch: Callable[[str], Awaitable[list[str]]]
) -> tuple[set[str], list[str]]:
    """Returns what `fetch` finds in the other datacenters, in lower case, and those that stay silent."""
    silent = set(context.groups.sites()) - {context.datacenter}
    names = set[str]()

    async def collect(datacenter: str) -> None:
        names.update(map(go_lower, await fetch(datacenter)))
        silent.discard(datacenter)

    if silent:
        with suppress(*FAILURES):
            async with asyncio.timeout(PING_S):  # An urgent denial must not wait for a failed site.
                await client.everywhere(collect, skipped=context.datacenter)
    return names, sorted(silent)


def _mistake(context: ServerContext, name: AddedName) -> str | None:
    """Returns the message for a name that is spelled as in reports, upstreams or addresses."""
    if (dotted := DottedName.parse(name.text)) is None:
        return None
    is_group = context.groups.find(dotted.site) is not None
    if dotted.means_place(context.groups.sites(), is_group=is_group):
        return dotted.mistake(is_source=name.is_source, is_group=is_group, in_entry=name.in_entry)
    return None


def _unregistered(name: AddedName, where: str) -> Remark:
    rest = (
        "a program or person that dials under that name"
        if name.is_source
        else "one that is added later"
    )
    text = (
        f"No service {go_quote(name.text)} is registered {where}, so that name matches only {rest}."
    )
    return Remark(UNMATCHED, text, is_warning=name.is_denied)
