"""The services behind ingress and terminating gateways (`structs.GatewayService`)."""

from copy import replace
from typing import Annotated, override

from msgspec import UNSET, UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog.types import HealthCheck, Node, NodeService, ServiceName
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.kinds import (
    INGRESS_GATEWAY,
    TERMINATING_GATEWAY,
    ConfigEntry,
    IngressGatewayConfigEntry,
    TerminatingGatewayConfigEntry,
)
from proconsul.domain.options import QueryMeta


class GatewayService(GoStruct, frozen=True, gc=False):
    """A service behind a gateway. The name `*` also includes services that are registered later."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    gateway: ServiceName = ServiceName()
    service: ServiceName = ServiceName()
    gateway_kind: Annotated[str, Tag.KEEP_EMPTY] = ""
    port: Int64 = 0
    protocol: str = ""
    hosts: list[str] | None = None
    ca_file: str = field(default="", name="CAFile")
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""
    from_wildcard: bool = False
    service_kind: Annotated[str | UnsetType, Capability.SCHEMA_1_16] = UNSET
    """`service` if it has instances, `destination` if `service-defaults` define it."""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    auto_host_rewrite: Annotated[bool | UnsetType, Capability.HOST_REWRITE_OPT_OUT] = UNSET
    """Only responses have it. Without it, a terminating gateway of today's Consul keeps the `Host`."""

    @override
    def is_same(self, other: GatewayService) -> bool:
        """Compares everything except the indexes."""
        return replace(self, create_index=0, modify_index=0, hosts=self.hosts or None) == replace(
            other, create_index=0, modify_index=0, hosts=other.hosts or None
        )


class IndexedGatewayServices(QueryMeta, frozen=True, gc=False):
    services: list[GatewayService] | None = None


class ServiceInfo(GoStruct, frozen=True, gc=False):
    """An instance of a service behind a gateway. Without instances, only `gateway_service` is set."""

    node: Node | None = None
    service: NodeService | None = None
    checks: list[HealthCheck] | None = None
    gateway_service: GatewayService | None = None


class IndexedServiceDump(QueryMeta, frozen=True, gc=False):
    dump: list[ServiceInfo] | None = None


def services_behind(entry: ConfigEntry) -> list[GatewayService]:
    """Returns the services that a gateway's config entry names. Other entries name none here."""
    gateway = ServiceName(entry.name)
    if isinstance(entry, IngressGatewayConfigEntry):
        return [
            GatewayService(
                gateway=gateway,
                service=ServiceName(service.name),
                gateway_kind=INGRESS_GATEWAY,
                port=listener.port,
                protocol=listener.protocol,
                hosts=service.hosts,
            )
            for listener in entry.listeners or ()
            for service in listener.services or ()
        ]
    if isinstance(entry, TerminatingGatewayConfigEntry):
        return [
            GatewayService(
                gateway=gateway,
                service=ServiceName(service.name),
                gateway_kind=TERMINATING_GATEWAY,
                ca_file=service.ca_file,
                cert_file=service.cert_file,
                key_file=service.key_file,
                sni=service.sni,
            )
            for service in entry.services or ()
        ]
    return []
