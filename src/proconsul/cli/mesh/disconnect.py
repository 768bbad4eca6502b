"""Closes open connections on request, and says which ones a change of intentions closes.

See docs/design/envoy.md.
"""

from __future__ import annotations

import shlex
import time
from contextlib import suppress
from typing import Any

from proconsul.cli.command import err
from proconsul.cli.mesh.primary import changed_meanwhile, in_primary
from proconsul.client import Client
from proconsul.client.models import MeshConfigEntry, ServiceIntentionsConfigEntry
from proconsul.domain.mesh.destination_names import SCOPE_PREFIXES, Scope, scope_of
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.util.command_errors import CommandError
from proconsul.util.printable import printable


def request_disconnect(client: Client, peer: str, source: str, destination: str) -> None:
    """Adds a request to the entry `mesh`, with check-and-set. Raises `CommandError`."""
    from proconsul.domain.mesh.config_entries.disconnects import (
        KEPT_MAX,
        Disconnect,
        displaced_by,
        with_disconnect,
    )

    primary = in_primary(client)
    entry = MeshConfigEntry.from_raw(next(iter(primary.config.list("mesh")), {}))
    entry.kind = "mesh"
    request = Disconnect(int(time.time()), peer.lower(), source, destination)
    displaced = displaced_by(entry.meta, request)
    entry.meta = with_disconnect(entry.meta, request)
    if not primary.config.put(entry, cas=entry.modify_index):
        raise changed_meanwhile("mesh", "mesh")
    for old in displaced:
        prefix = f"peer:{old.peer}/" if old.peer and not old.datacenter else old.peer
        err(
            f"Note: Only {KEPT_MAX} requests are kept. If a site has been cut off since the oldest one,"
            " repeat it when that site is back:\n"
            f"  proconsul intention disconnect {shlex.join((prefix + old.source, old.destination))}"
        )


def followed_scope(client: Client, scope: Scope) -> Scope:
    """Returns the scope for a request to a datacenter or group. Raises `CommandError` if it would be ignored.

    The only datacenter needs none, so its servers may be of any release.
    """
    primary = in_primary(client)
    sites = primary.catalog.datacenters()
    members = [scope.datacenter]
    if scope.group:
        if not (group := primary.config.get("datacenter-group", scope.group)):
            raise CommandError(f"there is no group {scope.group}")
        members = group.get("Datacenters") or []
    if scope.datacenter and scope.datacenter not in sites:
        raise CommandError(f"no datacenter {scope.datacenter} is known")
    if len(sites) == 1:
        return scope if {"*", *sites}.isdisjoint(members) else Scope()
    # Older servers would pass the request on unresolved, and their proxies would ignore it.
    rule = client.intention.narrowest(source="*", destination="*")
    if not rule.destination.startswith(SCOPE_PREFIXES):
        raise CommandError(
            "a full member runs Consul or an older release, which cannot limit this to a site:"
            " upgrade it, or name the service in all datacenters"
        )
    return scope


def note_spared(sources: list[str], destination: str) -> None:
    """Tells the user what a restriction of these sources does to open connections, if there are any."""
    note_spared_pairs([(source, destination) for source in sources])


def note_spared_pairs(pairs: list[tuple[str, str]]) -> None:
    """Prints that note once for several pairs of a source and a destination."""
    if not pairs:
        return
    destinations = ", ".join(sorted({destination for _, destination in pairs}))
    err(
        "Note: The open connections of a caller that has lost all access are closed. Allowed callers of\n"
        f"{printable(destinations)} may have to connect again once, if Envoy cannot tell them apart.\n"
        "If a caller keeps some permissions, only `intention disconnect` ends its running requests."
    )


def restricted_sources(client: Client, document: dict[str, Any]) -> list[str]:
    """Returns the sources that may lose access if a config entry of any kind replaces the stored one."""
    entry = ServiceIntentionsConfigEntry.from_raw(document)
    if entry.kind != "service-intentions" or not entry.name:
        return []
    stored = None
    with suppress(CommandError):  # the write reports its own errors
        stored = client.config.get(entry.kind, entry.name)
    return losing_sources(stored or {}, document)


def losing_sources(stored: dict[str, Any], wanted: dict[str, Any]) -> list[str]:
    """Returns the sources that may lose access between two versions of a `service-intentions` entry."""
    before = _rules(ServiceIntentionsConfigEntry.from_raw(stored))
    after = _rules(ServiceIntentionsConfigEntry.from_raw(wanted))
    changed = [key for key in before | after if before.get(key) != after.get(key)]
    return [key[0] for key in changed if before.get(key) != "deny" and after.get(key) != "allow"]


def _rules(entry: ServiceIntentionsConfigEntry) -> dict[tuple[str, Scope], object]:
    """Returns "allow", "deny" or the conditions of each source, by its name in commands and its scope."""
    rules: dict[tuple[str, Scope], object] = {}
    for source in entry.sources:
        name = (f"peer:{source.peer}/" if source.peer else "") + with_datacenter(
            source.datacenter or "", source.name
        )
        conditions = source.permissions, entry.jwt.providers if entry.jwt else []
        is_plain = source.action == "deny" or not any(conditions)
        rules[name, scope_of(source)] = source.action if is_plain else conditions
    return rules
