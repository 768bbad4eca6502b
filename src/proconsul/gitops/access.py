"""Says whether a change of a config entry may give or take access, judging by that entry alone."""

from typing import Any

from proconsul.client.models import ServiceIntentionsConfigEntry
from proconsul.domain.mesh.destination_names import scope_of

_ONLY_ROUTING = {"service-failover", "service-resolver", "service-router", "service-splitter"}
"""Wherever these send a call, the intentions of that destination decide."""
_DEFAULTS = {"proxy-defaults", "service-defaults"}
_ACCESS_IN_DEFAULTS = ("Destination", "EnvoyExtensions", "Expose", "MutualTLSMode")
_ONLY_GRANTING = {
    "acme-certificate", "api-gateway", "devices", "file-system-certificate", "http-route",
    "ingress-gateway", "inline-certificate", "jwt-provider", "shared-keys", "tcp-route",
    "terminating-gateway",
}  # fmt: skip
"""Deleting one of these gives no access. Other kinds, such as `route-policy`, can restrict."""


def may_give_access(kind: str, stored: dict[str, Any], wanted: dict[str, Any]) -> bool:
    """Compares the JSON of two versions, which is empty for no entry. In doubt, it returns True."""
    if kind == "service-intentions":
        return _may_admit_more(stored, wanted)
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


def _may_admit_more(stored: dict[str, Any], wanted: dict[str, Any]) -> bool:
    """Returns True if a source may gain access between two versions of a `service-intentions` entry."""
    before = _rules(ServiceIntentionsConfigEntry.from_raw(stored))
    after = _rules(ServiceIntentionsConfigEntry.from_raw(wanted))
    changed = (key for key in before | after if before.get(key) != after.get(key))
    return any(before.get(key) != "allow" and after.get(key) != "deny" for key in changed)


def _rules(entry: ServiceIntentionsConfigEntry) -> dict[object, object]:
    """Returns "allow", "deny" or the conditions of each source, by the calls that it matches."""
    rules: dict[object, object] = {}
    for source in entry.sources:
        key = source.peer, source.datacenter or "", source.name, scope_of(source)
        conditions = source.permissions, entry.jwt.providers if entry.jwt else []
        is_plain = source.action == "deny" or not any(conditions)
        rules[key] = source.action if is_plain else conditions
    return rules
