"""The config entry `tcp-route` (`agent/structs/config_entry_routes.go`)."""

from __future__ import annotations

from typing import Annotated

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.status import EntryStatus, ResourceReference

TCP_ROUTE = "tcp-route"


class TCPService(GoStruct, frozen=True, gc=False):
    """The backend of a route."""

    name: str = ""


class TCPRouteConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`tcp-route`: the one service behind the TCP listeners that `parents` name."""

    KIND = TCP_ROUTE
    NEEDS = Capability.SCHEMA_1_16

    parents: Annotated[list[ResourceReference] | None, Tag.KEEP_EMPTY] = None
    services: Annotated[list[TCPService] | None, Tag.KEEP_EMPTY] = None
    status: Annotated[EntryStatus, Tag.KEEP_EMPTY] = EntryStatus()
