"""Says whether a change of a config entry may give or take access, judging by that entry alone."""

from typing import Any

from proconsul.client.models import ServiceIntentionsConfigEntry
from proconsul.domain.mesh.destination_names import Scope, scope_of
from proconsul.domain.mesh.source_names import with_datacenter

_ONLY_ROUTING = {"service-failover", "service-resolver", "service-router", "service-splitter"}
"""Wherever these send a call, the intentions of that destination decide."""
_DEFAULTS = {"proxy-defaults", "service-defaults"}
_ACCESS_IN_DEFAULTS = ("Destination", "EnvoyExtensions", "Expose", "MutualTLSMode")
_ONLY_GRANTING = {
    "acme-certificate", "api-gateway", "file-system-certificate", "http-route", "ingress-gateway",
    "inline-certificate", "jwt-provider", "shared-keys", "tcp-route", "terminating-gateway",
}  # fmt: skip
"""Deleting one of these gives no access. Other kinds, such as `route-policy`, can restrict."""


def may_give_access(kind: str, stored: dict[str, Any], wanted: dict[str, Any]) -> bool:
    """Compares the JSON of two versions, which is empty for no entry. In doubt, it returns True."""
    if kind == "service-intentions":
        return bool(losing_sources(wanted, stored))
    if kind == "exported-services":
        return not _exports(wanted) <= _exports(stored)
    if kind in _DEFAULTS:
        return any(stored.get(name) != wanted.get(name) for name in _ACCESS_IN_DEFAULTS)
    return kind not in _ONLY_ROUTING and bool(wanted or kind not in _ONLY_GRANTING)


def _exports(entry: dict[str, Any]) -> set[tuple[object, ...]]:
    return {
        (service.get("Name"), *consumer.items())
        for service in entry.get("Services", ())
        for consumer in service.get("Consumers", ())
    }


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
