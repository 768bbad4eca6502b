"""Gives Consul no API gateway that it would serve without a protection which the entries demand."""

from collections.abc import Iterable

from proconsul.compat.releases import CONSUL_1_16, Release
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.requirements import has_unreadable_restriction
from proconsul.util.gocase import go_lower

GATEWAY_ENTRIES = (c.API_GATEWAY, c.BOUND_API_GATEWAY)


def gateways_for_consul(
    entries: Iterable[c.ConfigEntry],
    stored: Iterable[c.ConfigEntry],
    *,
    reads_files: bool,
    reader: Release = CONSUL_1_16,
) -> list[c.ConfigEntry]:
    """Returns the entries, without the listeners of the gateways that Consul would serve unprotected.

    Its community edition ignores JWT requirements and `ExtAuthz`, and knows certificates in files only since
    1.19. A `reader` also ignores the fields that it lacks, such as `Invert`. Hiding an entry would not do:
    its proxies keep a deleted one, or pass the requests to a wider route.
    """
    closed: set[str] = set()
    for entry in stored:
        if isinstance(entry, c.HTTPRouteConfigEntry) and has_ignored_restriction(entry, reader):
            closed.update(go_lower(parent.name) for parent in entry.parents or ())
        elif isinstance(entry, c.APIGatewayConfigEntry):
            lacks_files = not reads_files and entry.certificates(c.FILE_SYSTEM_CERTIFICATE)
            if lacks_files or entry.has_later_protocol or has_ignored_restriction(entry, reader):
                closed.add(go_lower(entry.name))
    return [
        _emptied(entry)
        if entry.KIND in GATEWAY_ENTRIES and go_lower(entry.name) in closed
        else entry
        for entry in entries
    ]


def has_ignored_restriction(entry: c.ConfigEntry, reader: Release = CONSUL_1_16) -> bool:
    """Returns True if this Consul would serve a gateway or route without one of its restrictions."""
    is_unreadable = has_unreadable_restriction(entry, reader.capabilities)
    return is_unreadable or bool(entry.jwt_providers())


def _emptied(entry: c.ConfigEntry) -> c.ConfigEntry:
    return c.ENTRY_TYPES[entry.KIND](
        entry.KIND, entry.name, create_index=entry.create_index, modify_index=entry.modify_index
    )
