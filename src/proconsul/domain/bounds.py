"""Limits how much one registration, token or session may contain.

Consul has no such limits. Every server applies a registration in one step and on one thread. Ten thousand
checks in one request would block everything else for a tenth of a second or more.
"""

from __future__ import annotations

from collections.abc import Sized

from msgspec import Struct

from proconsul.domain.catalog import NodeService
from proconsul.domain.config_entries.kinds import ConfigEntry

ITEMS_MAX = 1024
"""The limit for every list and map. Real ones have a few dozen items."""
SETTINGS_MAX = 4 * ITEMS_MAX
"""The limit for the values in one config entry, or in the free-form settings of a service's proxy."""


def excess(**values: Sized | None) -> str | None:
    """Returns what is wrong with the first list or map that is too long; None if all are fine."""
    for name, items in values.items():
        if items is not None and len(items) > ITEMS_MAX:
            return f"{name}: {len(items)} are too many, at most {ITEMS_MAX} are allowed"
    return None


def excess_in_service(service: NodeService) -> str | None:
    """Returns what is wrong with a service's first list or map that is too long; None if all are fine."""
    proxy = service.proxy
    upstreams = [upstream.config for upstream in proxy.upstreams or ()]
    settings = [proxy.config, upstreams, service.connect.sidecar_service]
    if any(settings) and holds_more(settings, SETTINGS_MAX):
        return f"Proxy: the settings hold more than {SETTINGS_MAX} values"
    return excess(
        Tags=service.tags,
        TaggedAddresses=service.tagged_addresses,
        Upstreams=proxy.upstreams,
        Paths=proxy.expose.paths,
    )


def excess_in_entry(entry: ConfigEntry) -> str | None:
    """Returns an error text if a config entry is too large. A write of it updates services and gateways."""
    if holds_more(entry, SETTINGS_MAX):
        return f"the config entry holds more than {SETTINGS_MAX} values"
    return excess(**{
        name: value
        for name in entry.__struct_fields__
        if isinstance(value := getattr(entry, name), (dict, list))
    })  # fmt: skip


def holds_more(value: object, values_max: int) -> bool:
    """Returns True if lists and maps have more than `values_max` items in total, at all levels."""
    count, left = 0, [value]
    while left:
        container = left.pop()
        if isinstance(container, Struct):
            left += [getattr(container, name) for name in container.__struct_fields__]
            continue
        items = (
            container.values()
            if isinstance(container, dict)
            else container
            if isinstance(container, list)
            else ()
        )
        count += len(items)
        if count > values_max:
            return True
        left += items
    return False
