"""Changes a source that names a peer or a site in its `service-intentions` entry, with check-and-set.

Consul's API for single intentions takes neither. `primary` is a client for the primary datacenter.
"""

import json

from proconsul.cli.mesh.intention_names import destination_of, source_of
from proconsul.cli.mesh.primary import changed_meanwhile
from proconsul.client import Client
from proconsul.client.models import Intention, ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.destination_names import SCOPE_PREFIXES, Scope, scope_of
from proconsul.domain.mesh.source_names import DATACENTER_PREFIXES
from proconsul.util.command_errors import CommandError
from proconsul.util.gocase import go_lower
lazy from proconsul.domain.codec.json_view import json_view
lazy from proconsul.domain.federation.remedies import command_word
lazy from proconsul.domain.mesh.config_entries.forms import from_map

_KIND = "service-intentions"


def add(primary: Client, intention: Intention, *, may_replace: bool) -> None:
    """Adds the source, and keeps all others. Raises `CommandError`."""
    if intention.meta:
        place = "peer" if intention.source_peer else "datacenter"
        raise CommandError(f"an intention for a {place} cannot have metadata")
    entry, others = _read(primary, intention)
    if others != entry.sources and not may_replace:
        raise CommandError("it exists already: use -replace")
    _write(primary, entry, [*others, _source(intention)])


def remove(primary: Client, intention: Intention) -> None:
    """Removes the source. The entry goes with its last one. Raises `CommandError`."""
    entry, others = _read(primary, intention)
    if others == entry.sources:
        raise CommandError("it does not exist. Write both sides as `intention list` shows them")
    # The entry is deleted with its last source, so a source that is added later would need no JWT.
    if not others and entry.jwt and entry.jwt.providers:
        raise CommandError("the entry would lose its JWT: if you want that, use `config delete`")
    _write(primary, entry, others)


def allow(primary: Client, intentions: list[Intention]) -> None:
    """Adds allowing sources for one destination in a single write. Raises `CommandError`.

    A source may exist already, but a denial or a source with permissions is never overwritten. Nor is it
    outranked by a source that differs only in naming its called datacenter.
    """
    entry, _ = _read(primary, intentions[0])
    known = set(map(_key, entry.sources))
    added = []
    for intention in intentions:
        new = _source(intention)
        for old in entry.sources:
            is_rival = _key(old)[:3] == _key(new)[:3] and old.action != "allow"
            if is_rival and len({scope_of(row).datacenter for row in (old, new)} - {""}) < 2:
                sides = source_of(intention), destination_of(intention)
                raise CommandError(
                    f"an intention restricts {sides[0]}: leave that caller out, or run"
                    f" `proconsul intention create -replace {' '.join(map(command_word, sides))}`"
                    " and export without -allow"
                )
        if _key(new) not in known:
            added.append(new)
    if added:
        _write(primary, entry, [*entry.sources, *added])


def of_peer(intentions: list[Intention], peer: str) -> list[Intention]:
    """Returns the intentions whose source is in this peer."""
    return [each for each in intentions if go_lower(each.source_peer) == go_lower(peer)]


def _key(source: SourceIntention) -> tuple[str, str, str, Scope]:
    return go_lower(source.peer), source.datacenter or "", source.name, scope_of(source)


def _source(intention: Intention) -> SourceIntention:
    source = SourceIntention(
        peer=intention.source_peer,
        name=intention.source_name,
        action=intention.action,
        description=intention.description,
    )
    if intention.source_datacenter:
        source.datacenter = intention.source_datacenter
    if intention.destination_datacenter:
        source.destination_datacenter = intention.destination_datacenter
    if intention.destination_group:
        source.destination_group = intention.destination_group
    if intention.permissions:
        source.permissions = intention.permissions
    return source


def _read(
    primary: Client, intention: Intention
) -> tuple[ServiceIntentionsConfigEntry, list[SourceIntention]]:
    """Returns the primary's entry, and its sources without this one."""
    if {intention.source_namespace, intention.destination_namespace} - {"", "default"}:
        raise CommandError("namespaces need Consul Enterprise. For a site, write dc:SITE/SERVICE")
    name = intention.destination_name
    entry = ServiceIntentionsConfigEntry(kind=_KIND, name=name)
    entry.raw.update(primary.config.get(_KIND, name) or {})
    if any(
        source.name.startswith((*DATACENTER_PREFIXES, *SCOPE_PREFIXES)) for source in entry.sources
    ):
        entry.raw.update(json_view(from_map(entry.raw)), ModifyIndex=entry.modify_index)
    if entry.name != name:
        raise CommandError(f"spell the destination {json.dumps(entry.name)}, as its entry does")
    key = _key(_source(intention))
    return entry, [other for other in entry.sources if _key(other) != key]


def _write(
    primary: Client, entry: ServiceIntentionsConfigEntry, sources: list[SourceIntention]
) -> None:
    if sources:
        entry.sources = sources
        is_done = primary.config.put(entry, cas=entry.modify_index)
    else:
        is_done = primary.config.delete_with_cas(_KIND, entry.name, entry.modify_index)
    if not is_done:
        raise changed_meanwhile(_KIND, entry.name)
