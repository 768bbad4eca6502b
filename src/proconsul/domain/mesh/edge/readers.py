"""Decides which gateways may read a private key: only those that serve its certificate."""

from collections.abc import Iterable
from typing import override

from msgspec.structs import asdict

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.util.gocase import go_lower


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
