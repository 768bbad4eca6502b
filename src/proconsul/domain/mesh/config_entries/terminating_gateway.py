"""The config entry `terminating-gateway` (`agent/structs/config_entry_gateways.go`)."""

from collections.abc import Iterator
from typing import Annotated, Self, override

from msgspec import UNSET, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry, unset_if_empty
from proconsul.util.goquote import go_quote as quote

TERMINATING_GATEWAY = "terminating-gateway"


class LinkedService(GoStruct, frozen=True, gc=False):
    """A service outside of the mesh, and the files for the gateway's TLS connection to it."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: str = ""
    ca_file: str = field(default="", name="CAFile")
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""
    disable_auto_host_rewrite: Annotated[Later[bool], Capability.HOST_REWRITE_OPT_OUT] = UNSET


class TerminatingGatewayConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`terminating-gateway`: the services that can be reached through it."""

    KIND = TERMINATING_GATEWAY
    NEEDS = Capability.NONE

    services: Annotated[list[LinkedService] | None, Tag.KEEP_EMPTY] = None

    @override
    def normalize(self) -> Self:
        services = self.services and list(map(unset_if_empty, self.services))
        return structs.replace(super().normalize(), services=services)

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        seen: set[str] = set()
        for service in self.services or ():
            name = service.name
            if not name:
                yield "Service name cannot be blank."
            if name in seen:
                yield f"Service {quote(name)} was specified more than once within a namespace"
            seen.add(name)
            files = (service.ca_file, service.cert_file, service.key_file)
            if (service.cert_file or service.key_file) and not all(files):
                yield (
                    f"Service {quote(name)} must have a CertFile, CAFile, and KeyFile specified "
                    "for TLS origination"
                )

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        return (("Name", service.name) for service in self.services or ())
