"""The config entry `exported-services`: which peers may see which services (`config_entry_exports.go`).

Like the peerings that it names, it belongs to one datacenter, and is never replicated.
"""

from collections.abc import Iterator
from copy import replace
from typing import Annotated, Self, override

from msgspec import structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import CONSUL_SERVICE
from proconsul.domain.fields import Alias, Tag
from proconsul.domain.mesh.config_entries.entry import DEFAULT_NAMESPACE, WILDCARD, ConfigEntry
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote as quote
from proconsul.util.unsupported import NAMESPACES

EXPORTED_SERVICES = "exported-services"
EXPORTS_NAME = "default"


class ServiceConsumer(GoStruct, frozen=True, gc=False):
    """A peer. The other fields belong to Consul Enterprise."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    partition: str = ""
    peer: Annotated[str, Alias("peer_name")] = ""
    sameness_group: str = ""


class ExportedService(GoStruct, frozen=True, gc=False):
    """A service, or `*` for all, and the peers that may see it."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: Annotated[str, Tag.KEEP_EMPTY] = ""
    namespace: str = ""
    consumers: list[ServiceConsumer] | None = None

    def problems(self, where: str) -> Iterator[str]:
        if not self.name:
            yield f"{where}: service name cannot be empty"
        if self.namespace:  # Consul would export the service of the only namespace in its place
            yield f"{where}.Namespace: {NAMESPACES}"
        if not self.consumers:
            yield f"{where}: must have at least one consumer"
        for at, consumer in enumerate(self.consumers or ()):
            if consumer.peer and (consumer.partition or consumer.sameness_group):
                yield f"{where}.Consumers[{at}]: must define at most one of Peer, Partition, or SamenessGroup"
            if consumer.peer == WILDCARD:
                yield f"{where}.Consumers[{at}]: exporting to all peers (wildcard) is not supported"


class ExportedServicesConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`exported-services`. There is only one, with the name `default`."""

    KIND = EXPORTED_SERVICES
    NEEDS = Capability.PEERING

    kind: str = EXPORTED_SERVICES  # Go's struct lacks the field, so Consul's servers do not send it
    services: list[ExportedService] | None = None

    def names_for(self, peer: str) -> set[str]:
        """Returns the services that are exported to a peer. They may include `*`, but never the servers."""
        return {
            service.name
            for service in self.services or ()
            if any(consumer.peer == peer for consumer in service.consumers or ())
            and go_lower(service.name) != CONSUL_SERVICE
        }

    @override
    def normalize(self) -> Self:
        services = self.services and [
            replace(row, namespace="") if row.namespace == DEFAULT_NAMESPACE else row
            for row in self.services
        ]
        return structs.replace(super().normalize(), services=services)

    @override
    def problems(self) -> Iterator[str]:
        if self.name != EXPORTS_NAME:
            yield f"exported-services Name must be {quote(EXPORTS_NAME)}"
        yield from super().problems()
        for at, service in enumerate(self.services or ()):
            yield from service.problems(f"Services[{at}]")

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_read()

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()
