"""Decides what the readers of a gateway's entries get, where that depends on other entries.

A private key goes only to the gateways that serve it. Consul gets no gateway that it would serve without a
protection which the entries demand.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import asdict
from typing_extensions import override

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.util.gocase import go_lower

GATEWAY_ENTRIES = (c.API_GATEWAY, c.BOUND_API_GATEWAY)


class ServedCertificate(c.InlineCertificateConfigEntry, frozen=True, gc=False):
    """A certificate with the names of the gateways that refer to it. It is never stored."""

    gateways: tuple[str, ...] = ()

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        """A gateway also needs `mesh:read`, which the identity of a service with its name lacks."""
        may_act_as = authorizer.for_certificates().service_write
        is_gateway = authorizer.mesh_read() and any(map(may_act_as, self.gateways))
        return is_gateway or super().can_read(authorizer)

    def shown_to(self, authorizer: Authorizer) -> c.InlineCertificateConfigEntry:
        """Returns the stored entry, without its key unless the token may read that."""
        fields = asdict(self)
        del fields["gateways"]
        entry = c.InlineCertificateConfigEntry(**fields)
        return entry if self.can_read(authorizer) else entry.without_key()


def with_gateways(
    certificates: Iterable[c.ConfigEntry], stored: Iterable[c.ConfigEntry]
) -> list[ServedCertificate]:
    """Returns `inline-certificate` entries, each with the gateways among `stored` that refer to it."""
    gateways: dict[str, list[str]] = {}
    for entry in stored:
        if isinstance(entry, c.APIGatewayConfigEntry):
            for name in entry.certificates(c.INLINE_CERTIFICATE):
                gateways.setdefault(go_lower(name), []).append(entry.name)
    return [
        ServedCertificate(**asdict(entry), gateways=tuple(gateways.get(go_lower(entry.name), ())))
        for entry in certificates
    ]


def gateways_for_consul(
    entries: Iterable[c.ConfigEntry], stored: Iterable[c.ConfigEntry], *, reads_files: bool
) -> list[c.ConfigEntry]:
    """Returns the entries, without the listeners of the gateways that Consul would serve unprotected.

    Its community edition ignores JWT requirements, and knows certificates in files only since 1.19. Hiding
    an entry would not do: its proxies keep a deleted one, or pass the requests to a wider route.
    """
    closed: set[str] = set()
    for entry in stored:
        if isinstance(entry, c.HTTPRouteConfigEntry) and entry.jwt_providers():
            closed.update(go_lower(parent.name) for parent in entry.parents or ())
        elif isinstance(entry, c.APIGatewayConfigEntry):
            lacks_files = not reads_files and entry.certificates(c.FILE_SYSTEM_CERTIFICATE)
            if lacks_files or entry.jwt_providers():
                closed.add(go_lower(entry.name))
    return [
        _emptied(entry)
        if entry.KIND in GATEWAY_ENTRIES and go_lower(entry.name) in closed
        else entry
        for entry in entries
    ]


def _emptied(entry: c.ConfigEntry) -> c.ConfigEntry:
    return c.ENTRY_TYPES[entry.KIND](
        entry.KIND, entry.name, create_index=entry.create_index, modify_index=entry.modify_index
    )
