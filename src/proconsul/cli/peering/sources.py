"""Changes the intention for a peer's service in its `service-intentions` entry, with check-and-set.

The API for single intentions takes no peer. An intention is given in the JSON form of that API.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

from proconsul.client import ApiError, Client
from proconsul.util.command_errors import CommandError
from proconsul.util.gocase import go_lower

Json = dict[str, Any]
_KIND = "service-intentions"


def add(client: Client, intention: Json, *, may_replace: bool) -> None:
    """Adds the source, and keeps all others. Raises `CommandError`."""
    if intention.get("Meta"):
        raise CommandError("an intention for a peer cannot have metadata")
    entry, others = _read(client, intention)
    if others != entry["Sources"] and not may_replace:
        raise CommandError("it exists already: use -replace")
    source = {"Peer": intention["SourcePeer"], "Name": intention.get("SourceName", "")}
    source |= {key: intention.get(key) for key in ("Action", "Permissions", "Description")}
    _write(client, entry, [*others, {key: value for key, value in source.items() if value}])


def remove(client: Client, intention: Json) -> None:
    """Removes the source, and the entry with its last one. Raises `CommandError`."""
    entry, others = _read(client, intention)
    if others == entry["Sources"]:
        raise CommandError("it does not exist")
    if not others and entry.get("JWT"):  # it also binds the intentions outside the entry (ADR 14)
        raise CommandError("the entry would lose its JWT: if you want that, use `config delete`")
    _write(client, entry, others)


def read_in_primary(client: Client, kind: str, name: str) -> Json:
    """Returns a config entry for check-and-set, or {}. A secondary's copy would have another index."""
    query = {}
    with suppress(ApiError):  # it needs `agent:read`
        query["dc"] = client.get("/v1/agent/self")["Config"].get("PrimaryDatacenter", "")
    return client.get_or_none(f"/v1/config/{kind}/{name}", query) or {}


def _read(client: Client, intention: Json) -> tuple[Json, list[Json]]:
    """Returns the primary's entry, and its sources without this one."""
    if {intention.get("SourceNS"), intention.get("DestinationNS")} - {None, "", "default"}:
        raise CommandError("namespaces need Consul Enterprise")
    name = intention.get("DestinationName", "")
    entry: Json = {"Kind": _KIND, "Name": name, "Sources": []}
    entry |= read_in_primary(client, _KIND, name)
    if entry["Name"] != name:
        raise CommandError(f"spell the destination {json.dumps(entry['Name'])}, as its entry does")
    key = go_lower(intention["SourcePeer"]), intention.get("SourceName")
    sources = entry["Sources"]
    return entry, [row for row in sources if (go_lower(row.get("Peer", "")), row["Name"]) != key]


def _write(client: Client, entry: Json, sources: list[Json]) -> None:
    query = {"cas": entry.get("ModifyIndex", 0)}
    if sources:
        response = client.put_json("/v1/config", entry | {"Sources": sources}, query)
    else:
        response = client.delete(f"/v1/config/{_KIND}/{entry['Name']}", query)
    if not json.loads(response):
        raise CommandError(
            f"its {_KIND} entry was changed meanwhile: try again. In a secondary datacenter, name the"
            " primary with -datacenter"
        )
