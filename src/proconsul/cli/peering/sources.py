"""Changes the intention for a peer's service in its `service-intentions` entry, with check-and-set.

The API for single intentions takes no peer.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

from proconsul.client import ApiError, Client
from proconsul.client.models import Intention, ServiceIntentionsConfigEntry, SourceIntention
from proconsul.util.command_errors import CommandError
from proconsul.util.gocase import go_lower

_KIND = "service-intentions"


def add(client: Client, intention: Intention, *, may_replace: bool) -> None:
    """Adds the source, and keeps all others. Raises `CommandError`."""
    if intention.meta:
        raise CommandError("an intention for a peer cannot have metadata")
    entry, others = _read(client, intention)
    if others != entry.sources and not may_replace:
        raise CommandError("it exists already: use -replace")
    source = SourceIntention(
        peer=intention.source_peer,
        name=intention.source_name,
        action=intention.action,
        description=intention.description,
    )
    if intention.permissions:
        source.permissions = intention.permissions
    _write(client, entry, [*others, source])


def remove(client: Client, intention: Intention) -> None:
    """Removes the source, and the entry with its last one. Raises `CommandError`."""
    entry, others = _read(client, intention)
    if others == entry.sources:
        raise CommandError("it does not exist")
    # The JWT also binds the intentions outside the entry (ADR 14).
    if not others and entry.jwt and entry.jwt.providers:
        raise CommandError("the entry would lose its JWT: if you want that, use `config delete`")
    _write(client, entry, others)


def read_in_primary(client: Client, kind: str, name: str) -> dict[str, Any]:
    """Returns a config entry for check-and-set, or {}. A secondary's copy would have another index."""
    datacenter = client.settings.datacenter
    with suppress(ApiError):  # it needs `agent:read`
        datacenter = datacenter or client.agent.info().config.primary_datacenter
    return client.config.get(kind, name, dc=datacenter) or {}


def _read(
    client: Client, intention: Intention
) -> tuple[ServiceIntentionsConfigEntry, list[SourceIntention]]:
    """Returns the primary's entry, and its sources without this one."""
    if {intention.source_namespace, intention.destination_namespace} - {"", "default"}:
        raise CommandError("namespaces need Consul Enterprise")
    name = intention.destination_name
    entry = ServiceIntentionsConfigEntry(kind=_KIND, name=name)
    entry.raw.update(read_in_primary(client, _KIND, name))
    if entry.name != name:
        raise CommandError(f"spell the destination {json.dumps(entry.name)}, as its entry does")
    key = go_lower(intention.source_peer), intention.source_name
    return entry, [other for other in entry.sources if (go_lower(other.peer), other.name) != key]


def _write(
    client: Client, entry: ServiceIntentionsConfigEntry, sources: list[SourceIntention]
) -> None:
    if sources:
        entry.sources = sources
        is_done = client.config.put(entry, cas=entry.modify_index)
    else:
        is_done = client.config.delete_with_cas(_KIND, entry.name, entry.modify_index)
    if not is_done:
        raise CommandError(
            f"its {_KIND} entry was changed meanwhile: try again. In a secondary datacenter, name the"
            " primary with -datacenter"
        )
