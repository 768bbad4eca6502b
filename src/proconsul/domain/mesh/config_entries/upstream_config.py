"""`UpstreamConfig` of `service-defaults`: how a service calls others (`agent/structs/config_entry.go`).

Proxies never see these structs. The servers convert them to the free-form `config` of each upstream.
"""

from collections.abc import Iterator
from typing import Annotated, Any, Self

from msgspec import UNSET, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog.types import MeshGatewayConfig
from proconsul.domain.fields import Later, Tag, declared_fields
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.mesh.config_entries.service_router import Uint32
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote as quote

EXACT_BALANCE = "exact_balance"
LIMITS = ("max_connections", "max_pending_requests", "max_concurrent_requests")
_PERCENTAGES = (
    "enforcing_consecutive_5xx",
    "enforcing_consecutive_gateway_failure",
    "max_ejection_percent",
)
type _LaterCount = Annotated[Later[Uint32], Capability.MESH_SCHEMA_2_1, Tag.DROPPABLE]


def as_config(struct: GoStruct) -> dict[str, Any]:
    """Returns the fields that are set, with the keys that they have in a free-form `config`."""
    return {
        member.config_name: as_config(value) if isinstance(value, GoStruct) else value
        for member in declared_fields(type(struct))
        if (value := getattr(struct, member.name)) not in (None, member.default)
        and member.name != "peer"
    }


def gateway_upstream_config(*levels: GoStruct) -> dict[str, Any]:
    """Returns the `config` of a gateway's upstream, from structs with the fields of `UpstreamLimits`.

    Later levels override earlier ones, field by field. A limit of 0 is not set.
    """
    limits: dict[str, Any] = {}
    check: dict[str, Any] = {}
    for level in map(as_config, levels):
        limits |= {name: level[name] for name in LIMITS if level.get(name)}
        check |= level.get("passive_health_check", {})
    return {"limits": limits, "passive_health_check": check} if limits or check else {}


def balance_problems(key: str, value: str) -> Iterator[str]:
    """Yields an error unless `value` is a way to spread connections over Envoy's threads."""
    if value not in ("", EXACT_BALANCE):
        yield f'invalid value for {key}: {quote(value)}, use "{EXACT_BALANCE}" or leave it out'


class PassiveHealthCheck(GoStruct, frozen=True, gc=False):
    """When Envoy ejects an instance whose calls fail, and for how long."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    interval_ns: Int64 = 0
    max_failures: Uint64 = 0
    enforcing_consecutive_5xx: Uint64 | None = None
    enforcing_consecutive_gateway_failure: _LaterCount = UNSET
    consecutive_5xx: _LaterCount = UNSET
    consecutive_gateway_failure: _LaterCount = UNSET
    max_ejection_percent: Uint64 | None = None
    base_ejection_time_ns: Int64 | None = None

    def problems(self) -> Iterator[str]:
        for key, value in as_config(self).items():
            if value < 0:
                yield f"passive health check {key} cannot be negative"
            if value > 100 and key in _PERCENTAGES:
                yield f"passive health check {key} must be a percentage between 0 and 100"


class UpstreamLimits(GoStruct, frozen=True, gc=False):
    """The circuit breakers of a cluster. For a sidecar, 0 is a limit, too."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    max_connections: Int64 | None = None
    max_pending_requests: Int64 | None = None
    max_concurrent_requests: Int64 | None = None
    passive_health_check: Annotated[
        Later[PassiveHealthCheck],
        Capability.MESH_SCHEMA_2_1,
        Capability.BEYOND_CONSUL_2_0,
        Tag.DROPPABLE,
    ] = UNSET

    def problems(self) -> Iterator[str]:
        for key in LIMITS:
            if (getattr(self, key) or 0) < 0:
                yield f"{key.replace('_', ' ')} cannot be negative"
        yield from (self.passive_health_check or PassiveHealthCheck()).problems()


type BackendLimits = Annotated[Later[UpstreamLimits], Capability.MESH_SCHEMA_2_1, Tag.DROPPABLE]
"""The limits that an API gateway or a route gives to backends. Default: `UNSET`."""


class UpstreamSettings(GoStruct, frozen=True, gc=False):
    """The settings for the upstream `name`, or without a name for all."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: str = ""
    envoy_listener_json: str = field(default="", name="EnvoyListenerJSON")
    envoy_cluster_json: str = field(default="", name="EnvoyClusterJSON")
    protocol: str = ""
    connect_timeout_ms: Int64 = 0
    limits: UpstreamLimits | None = None
    passive_health_check: PassiveHealthCheck | None = None
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    balance_outbound_connections: str = ""
    peer: Later[str] = UNSET

    @property
    def key(self) -> tuple[str, str]:
        """The peer and the name of the upstream, in lower case."""
        return go_lower(self.peer or ""), go_lower(self.name)

    def normalize(self) -> Self:
        timeout_ms = max(self.connect_timeout_ms, 0)
        return structs.replace(
            self, protocol=go_lower(self.protocol), connect_timeout_ms=timeout_ms
        )

    def problems(self) -> Iterator[str]:
        yield from (self.passive_health_check or PassiveHealthCheck()).problems()
        yield from (self.limits or UpstreamLimits()).problems()
        yield from balance_problems(
            "balance_outbound_connections", self.balance_outbound_connections
        )
        if (mode := self.mesh_gateway.mode) not in ("", "none", "local", "remote"):
            yield f"invalid MeshGateway.Mode {quote(mode)}, use none, local or remote"


class UpstreamConfiguration(GoStruct, frozen=True, gc=False):
    """A setting of an override replaces the same setting of the defaults as a whole."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    overrides: list[UpstreamSettings] | None = None
    defaults: UpstreamSettings | None = None

    def normalize(self) -> Self:
        overrides = [override.normalize() for override in self.overrides or ()]
        defaults = self.defaults and self.defaults.normalize()
        return structs.replace(self, overrides=overrides or None, defaults=defaults)

    def problems(self) -> Iterator[str]:
        names = set()
        for override in self.overrides or ():
            prefix = f"error in upstream override for {override.name}: "
            if not override.name:
                yield prefix + "Name is required"
            if override.name == WILDCARD:
                yield prefix + "Wildcard name is not supported, use Defaults"
            if override.key in names:
                yield prefix + "it occurs twice, so merge the two"
            names.add(override.key)
            yield from (prefix + problem for problem in override.problems())
        if self.defaults is not None:
            prefix = "error in upstream defaults: "
            if self.defaults.name:
                yield prefix + "Name must be empty"
            if self.defaults.peer:
                yield prefix + "Peer must be empty"
            yield from (prefix + problem for problem in self.defaults.problems())
