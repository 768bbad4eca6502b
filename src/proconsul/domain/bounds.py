"""Limits how much one registration, config entry, token or session may contain.

Consul has no such limits. Here a row is checked, encoded and sent in one step, and some of its parts are
repeated: a node in each of its instances, a service's name in each tag, and the tags in each check.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Sized
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

from proconsul.domain import catalog as c
from proconsul.domain.config_entries.entry import ConfigEntry
from proconsul.util.goquote import go_quote

ITEMS_MAX = 1024
"""The limit for every list and map. Real ones have a few dozen items."""
SETTINGS_MAX = 4 * ITEMS_MAX
"""The limit for the values in one config entry, in a service's proxy, or in the checks of a registration."""
NAME_CHARS_MAX = 1024
"""The limit for names, IDs and addresses."""
REPEATED_CHARS_MAX = 64 * 1024
"""The limit for the texts that are repeated in other rows, such as all tags of a service."""
SETTINGS_CHARS_MAX = 1 << 20
"""The limit for the texts in a service's proxy, which may contain Envoy's own configuration."""

_WITHIN_ALL_LIMITS = min(ITEMS_MAX, NAME_CHARS_MAX)
"""A row cannot exceed any limit if its items and characters add up to at most this number, as most do."""
_KINDS = frozenset({
    c.TYPICAL, c.CONNECT_PROXY, *c.GATEWAY_KINDS, "typical", "api-gateway", "destination", "connect-enabled",
})  # fmt: skip
"""The kinds of all versions of Consul. Others are refused, since each kind leaves an index row for ever."""
_NO_PROXY = c.ConnectProxyConfig()


class Size(NamedTuple):
    """The items of all lists and maps in a value, and the characters of all its texts."""

    values: int
    chars: int


def excess(**values: Sized | None) -> str | None:
    """Returns what is wrong with the first list or map that is too long; None if all are fine."""
    for name, items in values.items():
        if items is not None and len(items) > ITEMS_MAX:
            return f"{name}: {len(items)} are too many, at most {ITEMS_MAX} are allowed"
    return None


def long_name(**names: str) -> str | None:
    """Returns what is wrong with the first name that is too long; None if all are fine."""
    return _first_long_name(names.items())


def _first_long_name(names: Iterable[tuple[str, str]]) -> str | None:
    for field, name in names:
        if len(name) > NAME_CHARS_MAX:
            return too_long(field, len(name), NAME_CHARS_MAX)
    return None


def long_check_id(check_id: str) -> str | None:
    """Returns an error text if the ID is too long. It often contains the ID of the check's service."""
    return too_long("CheckID", len(check_id), 2 * NAME_CHARS_MAX)


def too_long(what: str, chars: int, chars_max: int = REPEATED_CHARS_MAX) -> str | None:
    """Returns an error text if `what` has too many characters."""
    if chars <= chars_max:
        return None
    return f"{what}: {chars} characters are too many, at most {chars_max} are allowed"


def excess_in_lookups(names: Iterable[str]) -> str | None:
    """Returns an error text if looking up these names would take too long.

    They are converted to lower case several times, also to check rights. That is slow unless they are ASCII.
    """
    chars = sum(len(name) for name in names if not name.isascii())
    return too_long("Names and IDs that are not ASCII", chars)


def excess_in_node(node: c.Node, meta_field: str = "Meta") -> str | None:
    """Returns what is too large in a node, or None."""
    meta, addresses = node.meta or {}, node.tagged_addresses or {}
    # Count first, because measuring 100,000 texts takes long. Ordinary rows skip the call of `excess`.
    if len(meta) + len(addresses) > ITEMS_MAX and (
        too_many := excess(**{meta_field: meta}, TaggedAddresses=addresses)
    ):
        return too_many
    texts = (*meta, *meta.values(), *addresses, *addresses.values())
    names = len(node.node) + len(node.address) + len(node.datacenter)
    if len(texts) + names + sum(map(len, texts)) <= _WITHIN_ALL_LIMITS:
        return None
    return long_name(Node=node.node, Address=node.address, Datacenter=node.datacenter) or too_long(
        f"{meta_field} and TaggedAddresses", sum(map(len, texts))
    )


def excess_in_service(service: c.NodeService) -> str | None:
    """Returns what is too large in a service, or None. Its kind must be known, too."""
    proxy, addresses = service.proxy, service.tagged_addresses
    if service.kind not in _KINDS:
        return f"Kind: {go_quote(service.kind)} is unknown, leave it out for an ordinary service"
    items = len(service.tags or ()) + len(service.meta or ())
    if items > ITEMS_MAX and (too_many := excess(Tags=service.tags, Meta=service.meta)):
        return too_many
    chars = len(service.service) + len(service.id) + sum(map(len, service.tags or ()))
    if (
        chars + len(service.address) + items <= _WITHIN_ALL_LIMITS
        and not addresses
        and proxy == _NO_PROXY
    ):
        return _excess_in_proxy(proxy, service.connect.sidecar_service)
    return (
        excess(TaggedAddresses=addresses, Upstreams=proxy.upstreams, Paths=proxy.expose.paths)
        or long_name(Name=service.service, ID=service.id, Address=service.address)
        or too_long("Name, ID and Tags", chars)
        or (too_long("TaggedAddresses", size_of(addresses).chars) if addresses else None)
        or _excess_in_proxy(proxy, service.connect.sidecar_service)
    )


def _excess_in_proxy(proxy: c.ConnectProxyConfig, sidecar: object) -> str | None:
    if not sidecar and proxy == _NO_PROXY:
        return None
    size = size_of([proxy, sidecar])
    if size.values > SETTINGS_MAX:
        return f"Proxy: the settings hold more than {SETTINGS_MAX} values"
    return (
        long_name(DestinationServiceName=proxy.destination_service_name)
        or too_long("Proxy", size.chars, SETTINGS_CHARS_MAX)
        or _first_long_name(_names_in_proxy(proxy))
    )


def _names_in_proxy(proxy: c.ConnectProxyConfig) -> Iterator[tuple[str, str]]:
    for upstream in proxy.upstreams or ():
        yield "DestinationName", upstream.destination_name
        yield "DestinationNamespace", upstream.destination_namespace
        yield "Datacenter", upstream.datacenter
    for path in proxy.expose.paths or ():
        yield "Path", path.path


def excess_in_checks(checks: Sequence[c.HealthCheck]) -> str | None:
    """Returns what is too large in the checks of one registration, or None."""
    values, foreign_names = 0, list[str]()
    for check in checks:
        if problem := long_check_id(check.check_id):
            return problem
        if len(check.service_name) > NAME_CHARS_MAX:
            return long_name(ServiceName=check.service_name)
        if not (check.check_id.isascii() and check.service_id.isascii() and check.node.isascii()):
            foreign_names += check.check_id, check.service_id, check.node
        definition = check.definition
        if check.service_tags or definition.header or definition.script_args:
            values += size_of(
                (check.service_tags, definition.header, definition.script_args)
            ).values
        if values > SETTINGS_MAX:
            return f"Checks: their headers, arguments and tags hold more than {SETTINGS_MAX} values"
    return excess_in_lookups(foreign_names) if foreign_names else None


def excess_in_entry(entry: ConfigEntry) -> str | None:
    """Returns an error text if a config entry is too large. A write of it updates services and gateways."""
    lists = {
        name: value
        for name in entry.__struct_fields__
        if isinstance(value := getattr(entry, name), (dict, list))
    }
    problem = excess(**lists) or _first_long_name(entry.repeated_names())
    if problem is None and holds_more(entry, SETTINGS_MAX):
        return f"the config entry holds more than {SETTINGS_MAX} values"
    return problem or _first_long_name(entry.linked_names())


def holds_more(value: object, values_max: int) -> bool:
    """Returns True if lists and maps have more than `values_max` items in total, at all levels."""
    return size_of(value, values_max).values > values_max


def size_of(value: object, values_max: int = SETTINGS_MAX) -> Size:
    """Measures a struct, list or map. It stops as soon as there are more than `values_max` values."""
    values, chars, left = 0, 0, [value]
    while left:
        item = left.pop()
        if isinstance(item, (str, bytes)):
            chars += len(item)
        elif isinstance(item, (dict, list)):
            values += len(item)
            if values > values_max:
                break
            left += filter(None, (*item, *item.values()) if isinstance(item, dict) else item)
        elif isinstance(item, (Struct, tuple)):
            left += filter(None, item if isinstance(item, tuple) else astuple(item))
    return Size(values, chars)
