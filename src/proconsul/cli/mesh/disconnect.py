"""Closes open connections on request, and says when a change of intentions spares some (ADR 49)."""

from __future__ import annotations

import json
import shlex
import time
from contextlib import suppress
from typing import Any

from proconsul.cli.command import err
from proconsul.cli.peering.sources import read_in_primary
from proconsul.client import Client
from proconsul.util.command_errors import CommandError

Json = dict[str, Any]


def request_disconnect(client: Client, peer: str, source: str, destination: str) -> None:
    """Adds a request to the entry `mesh`, with check-and-set. Raises `CommandError`."""
    from proconsul.domain.mesh.intentions.disconnects import Disconnect, with_disconnect

    entry: Json = {"Kind": "mesh"} | read_in_primary(client, "mesh", "mesh")
    request = Disconnect(int(time.time()), peer.lower(), source, destination)
    entry["Meta"] = with_disconnect(entry.get("Meta") or {}, request)
    if not json.loads(client.put_json("/v1/config", entry, {"cas": entry.get("ModifyIndex", 0)})):
        raise CommandError(
            "the config entry mesh was changed meanwhile: try again. In a secondary datacenter, name"
            " the primary with -datacenter"
        )


def note_spared(sources: list[str], destination: str) -> None:
    """Tells the user how to close what a restriction of these sources leaves open, if there are any."""
    if not sources:
        return
    err(
        "Note: Open connections stay if Envoy cannot tell them from allowed ones. That is so if a wildcard\n"
        "or the default policy has admitted them, if the caller keeps some permissions, or if it has no\n"
        "proxy of proconsul. To close them, together with those allowed ones:"
    )
    for source in sources:
        err(f"  proconsul intention disconnect {shlex.join((source, destination))}")


def restricted_sources(client: Client, entry: Json) -> list[str]:
    """Returns the sources that may lose access if a config entry replaces the stored one."""
    if entry.get("Kind") != "service-intentions" or not entry.get("Name"):
        return []
    stored: Json = {}
    with suppress(CommandError):  # the write reports its own errors
        stored = client.get_or_none(f"/v1/config/service-intentions/{entry['Name']}") or {}
    before = _rules(stored)
    after = _rules(entry)
    changed = [name for name in before | after if before.get(name) != after.get(name)]
    return [name for name in changed if before.get(name) != "deny" and after.get(name) != "allow"]


def _rules(entry: Json) -> dict[str, object]:
    """Returns "allow", "deny" or the conditions of each source, by its name on the command line."""
    rules: dict[str, object] = {}
    for source in entry.get("Sources") or ():
        name = (f"peer:{source['Peer']}/" if source.get("Peer") else "") + source.get("Name", "")
        conditions = source.get("Permissions") or None, entry.get("JWT") or None
        is_plain = source.get("Action") == "deny" or not any(conditions)
        rules[name] = source.get("Action") if is_plain else conditions
    return rules
