"""Limits the bytes of rows, and of the names that other rows repeat.

Consul has no such limits. A node is repeated in each of its instances, the tags of a service in each of its
checks, and a name in each target of a discovery chain. The number of items in a list is not limited.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

if TYPE_CHECKING:
    from proconsul.domain.mesh.config_entries.entry import ConfigEntry

NAME_CHARS_MAX = 16 * 1024
"""The limit for names, IDs and addresses in the catalog. They must fit into the URL that deletes them."""
MESH_NAME_CHARS_MAX = 4096
"""The limit for names that discovery chains and Envoy's resources repeat."""
ROW_BYTES_MAX = 2 << 20
"""The limit for an encoded node, service or check."""
REPEATED_BYTES_MAX = 32 << 20
"""The limit for all copies that checks hold of the name of their node, or of their service's tags."""
UNICODE_CHARS_MAX = 512 * 1024
"""The limit for the IDs in a registration's checks that are not ASCII, since `go_lower` is slow for them."""

_KINDS = frozenset({
    c.TYPICAL, c.CONNECT_PROXY, *c.GATEWAY_KINDS, "typical", "destination", "connect-enabled",
})  # fmt: skip
"""The kinds of all versions of Consul. Others are refused, since each kind leaves an index row for ever."""


class Size(NamedTuple):
    """The items of all lists and maps in a value, and the characters of all its strings."""

    values: int
    chars: int


def long_name(**names: str) -> Refusal | None:
    """Returns what is wrong with the first name that is too long for the mesh; None if all are fine."""
    return _first_long_name(names.items())


def _first_long_name(
    names: Iterable[tuple[str, str]], chars_max: int = MESH_NAME_CHARS_MAX
) -> Refusal | None:
    for field, name in names:
        if len(name) > chars_max:
            return too_long(field, len(name), chars_max)
    return None


def long_check_id(check_id: str) -> Refusal | None:
    """Returns a refusal if the ID is too long. It often contains the ID of the check's service."""
    return too_long("CheckID", len(check_id), 2 * NAME_CHARS_MAX)


def too_long(what: str, chars: int, chars_max: int) -> Refusal | None:
    """Returns a refusal if `what` has too many characters."""
    if chars <= chars_max:
        return None
    return Refusal(f"{what}: {chars} characters are too many, at most {chars_max} are allowed")


def excess_in_node(node: c.Node) -> Refusal | None:
    """Returns what is too large in a node, or None."""
    names = ("Node", node.node), ("Address", node.address), ("Datacenter", node.datacenter)
    return _first_long_name(names, NAME_CHARS_MAX) or _too_large("Node", node)


def _too_large(what: str, row: Struct) -> Refusal | None:
    size = len(encode(row))
    return (
        Refusal(f"{what}: {size} bytes are too many, at most {ROW_BYTES_MAX} are allowed")
        if size > ROW_BYTES_MAX
        else None
    )


def excess_in_service(service: c.NodeService) -> Refusal | None:
    """Returns what is too large in a service, or None. Its kind must be known, too."""
    if service.kind not in _KINDS:
        return Refusal(
            f"Kind: {go_quote(service.kind)} is unknown, leave it out for an ordinary service"
        )
    names = ("Name", service.service), ("ID", service.id), ("Address", service.address)
    return (
        _first_long_name(names, NAME_CHARS_MAX)
        or _first_long_name(_names_in_proxy(service.proxy))
        or _too_large("Service", service)
    )


def _names_in_proxy(proxy: c.ConnectProxyConfig) -> Iterator[tuple[str, str]]:
    yield "DestinationServiceName", proxy.destination_service_name
    for upstream in proxy.upstreams or ():
        yield "DestinationName", upstream.destination_name
        yield "DestinationNamespace", upstream.destination_namespace
        yield "Datacenter", upstream.datacenter
        yield "DestinationPeer", upstream.destination_peer or ""
    for path in proxy.expose.paths or ():
        yield "Path", path.path


def excess_in_checks(checks: Sequence[c.HealthCheck]) -> Refusal | None:
    """Returns what is too large in the checks of one registration, or None."""
    for check in checks:
        if (
            problem := long_check_id(check.check_id)
            or too_long("ServiceName", len(check.service_name), NAME_CHARS_MAX)
            or _too_large("Check", check)
        ):
            return problem
    ids = (name for check in checks for name in (check.check_id, check.service_id))
    unicode_chars = sum(len(name) for name in ids if not name.isascii())
    return too_long(
        "IDs in Checks that are not ASCII", unicode_chars, UNICODE_CHARS_MAX
    ) or too_long(
        "Node in all Checks", sum(len(check.node) for check in checks), REPEATED_BYTES_MAX
    )


def excess_in_entry(entry: ConfigEntry) -> Refusal | None:
    """Returns a refusal if a name in a config entry is too long."""
    return _first_long_name(entry.repeated_names()) or _first_long_name(entry.linked_names())


def size_of(value: object) -> Size:
    """Measures a struct, list or map."""
    values = 0
    chars = 0
    left = [value]
    while left:
        item = left.pop()
        if isinstance(item, (str, bytes)):
            chars += len(item)
        elif isinstance(item, (dict, list)):
            values += len(item)
            left += filter(None, (*item, *item.values()) if isinstance(item, dict) else item)
        elif isinstance(item, (Struct, tuple)):
            left += filter(None, item if isinstance(item, tuple) else astuple(item))
    return Size(values, chars)
