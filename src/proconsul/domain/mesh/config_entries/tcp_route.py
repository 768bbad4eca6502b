"""The config entry `tcp-route` (`agent/structs/config_entry_routes.go`)."""

from collections.abc import Iterator
from typing import Annotated, Self, override

from msgspec import UNSET, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.api_gateway import API_GATEWAY, parent_problems
from proconsul.domain.mesh.config_entries.match_checks import (
    name_problems,
)
from proconsul.domain.mesh.config_entries.status import (
    ControlledEntry,
    ResourceReference,
    with_default_kind,
)
from proconsul.domain.mesh.config_entries.upstream_config import BackendLimits

TCP_ROUTE = "tcp-route"


class TCPService(GoStruct, frozen=True, gc=False):
    """The backend of a route."""

    name: str = ""
    limits: BackendLimits = UNSET


class TCPRouteConfigEntry(ControlledEntry, frozen=True, gc=False):
    """`tcp-route`: the one service behind the TCP listeners that `parents` name."""

    KIND = TCP_ROUTE
    NEEDS = Capability.SCHEMA_1_16

    parents: Annotated[list[ResourceReference] | None, Tag.KEEP_EMPTY] = None
    services: Annotated[list[TCPService] | None, Tag.KEEP_EMPTY] = None

    @override
    def normalize(self) -> Self:
        return structs.replace(
            super().normalize(), parents=with_default_kind(self.parents, API_GATEWAY)
        )

    @override
    def problems(self) -> Iterator[str]:
        yield from name_problems("Name", self.name)
        if len(self.services or ()) > 1:
            yield "tcp-route currently only supports one service"
        yield from parent_problems(self.parents or [])
        yield from super().problems()
        for service in self.services or ():
            yield from name_problems("Service[0], Name", service.name)
            if service.limits:
                yield from (f"Service[0], Limits, {row}" for row in service.limits.problems())
