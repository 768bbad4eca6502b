"""The config entries `api-gateway` and `bound-api-gateway` (`agent/structs/config_entry_gateways.go`)."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionJWTRequirement
from proconsul.domain.mesh.config_entries.status import EntryStatus, ResourceReference

API_GATEWAY = "api-gateway"
BOUND_API_GATEWAY = "bound-api-gateway"


class APIGatewayTLSConfiguration(GoStruct, frozen=True, gc=False):
    """A listener uses TLS if it names certificates."""

    certificates: list[ResourceReference] | None = None
    max_version: str = ""
    min_version: str = ""
    cipher_suites: list[str] | None = None


class APIGatewayPolicy(GoStruct, frozen=True, gc=False):
    """What a listener demands of the requests to all of its routes."""

    jwt: Annotated[IntentionJWTRequirement | None, Tag.OMIT_EMPTY] = field(default=None, name="JWT")


class APIGatewayListener(GoStruct, frozen=True, gc=False):
    """A port of the gateway. `protocol` is "http" or "tcp"."""

    name: str = ""
    hostname: str = ""
    port: Int64 = 0
    protocol: str = ""
    tls: APIGatewayTLSConfiguration = APIGatewayTLSConfiguration()
    override: Annotated[Later[APIGatewayPolicy], Capability.EDGE] = UNSET
    default: Annotated[Later[APIGatewayPolicy], Capability.EDGE] = UNSET
    max_request_headers_kb: Annotated[Later[Uint64], Capability.EDGE] = field(
        default=UNSET, name="MaxRequestHeadersKB"
    )


class APIGatewayConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`api-gateway`: the listeners of all gateways with this service name."""

    KIND = API_GATEWAY
    NEEDS = Capability.SCHEMA_1_16

    listeners: Annotated[list[APIGatewayListener] | None, Tag.KEEP_EMPTY] = None
    status: Annotated[EntryStatus, Tag.KEEP_EMPTY] = EntryStatus()


class BoundAPIGatewayListener(GoStruct, frozen=True, gc=False):
    """The routes and the certificates that one listener serves."""

    name: str = ""
    routes: list[ResourceReference] | None = None
    certificates: list[ResourceReference] | None = None


class BoundAPIGatewayConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`bound-api-gateway`: the leader derives it from the gateway of the same name and its routes."""

    KIND = BOUND_API_GATEWAY
    NEEDS = Capability.SCHEMA_1_16

    listeners: Annotated[list[BoundAPIGatewayListener] | None, Tag.KEEP_EMPTY] = None
