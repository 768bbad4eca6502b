"""Converts the JSON of services and checks to that of Consul's API client (`api/agent.go`, `api/health.go`).

Handlers of watches and some endpoints of the agent get these forms.
"""

from functools import lru_cache
from typing import Any


def in_client_order(service: dict[str, Any]) -> dict[str, Any]:
    """Reorders the JSON of a service like `api.AgentService` of Consul's client.

    That has `Meta` and `Port` before `Address`, and the indexes and the hash before `Proxy`.
    """
    return {key: service[key] for key in _client_keys(tuple(service))}


@lru_cache(maxsize=64)
def _client_keys(given: tuple[str, ...]) -> list[str]:
    keys = list(given)
    for moved, anchor in (
        (("Meta", "Port"), "Address"),
        (("CreateIndex", "ModifyIndex", "ContentHash"), "Proxy"),
    ):
        for key in moved:
            if key in keys and anchor in keys:
                keys.remove(key)
                keys.insert(keys.index(anchor), key)
    return keys


def check_for_client(row: dict[str, Any]) -> dict[str, Any]:
    """Converts the JSON of a check to that of Consul's client, whose `Definition` has a fixed set of
    fields."""
    given = row.get("Definition") or {}
    spans = ("Interval", "Timeout", "DeregisterCriticalServiceAfter")
    definition: dict[str, Any] = {name: given.get(name, "0s") for name in spans}
    definition["HTTP"] = given.get("HTTP", "")
    definition["Header"] = given.get("Header")
    definition["Method"] = given.get("Method", "")
    definition["Body"] = given.get("Body", "")
    definition["TLSSkipVerify"] = given.get("TLSSkipVerify", False)
    definition["TCP"] = given.get("TCP", "")
    later = ("TLSServerName", "TCPUseTLS", "UDP", "OSService")
    return row | {"Definition": definition | {key: given[key] for key in later if key in given}}
