"""Definitions of services and checks, from HTTP requests and configuration files.

Follows Consul's `structs.ServiceDefinition`, `CheckDefinition` and `CheckType`. The messages of validation
errors are Consul's, because clients see them.
"""

import ipaddress
from typing import Annotated, Any

from msgspec import Struct, field
from msgspec.structs import astuple, replace

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct, Int64, decode, encode
from proconsul.domain.catalog.types import (
    CRITICAL,
    HEALTH_STATES,
    ConnectProxyConfig,
    HealthCheck,
    NodeService,
    ServiceConnect,
)
from proconsul.domain.fields import Alias, Tag, declared_fields, untagged, with_fields
from proconsul.util.errors import ProconsulError, WireError


class DefinitionError(ProconsulError):
    """Consul would refuse this definition. The message is Consul's."""


class UnknownIdError(ProconsulError):
    """This agent has no such service or check. The message is Consul's and is sent to the client."""


class CheckType(GoStruct, frozen=True, gc=False):
    """Describes how to run a check. It must describe exactly one kind of check (see `validate`)."""

    FIELD_TAGS = Tag.SNAKE_CASE

    check_id: str = ""
    name: str = ""
    status: str = ""
    notes: str = ""
    script_args: Annotated[list[str] | None, Alias("args")] = None
    http: str = ""
    header: dict[str, list[str]] | None = None
    method: str = ""
    body: str = ""
    tcp: str = ""
    interval_ns: Int64 = 0
    alias_node: str = ""
    alias_service: str = ""
    docker_container_id: str = ""
    shell: str = ""
    grpc: str = ""
    grpc_use_tls: bool = field(default=False, name="GRPCUseTLS")
    tls_skip_verify: bool = False
    disable_redirects: Annotated[bool, Capability.SCHEMA_1_16] = False
    """From Consul 1.9.17 (CVE-2022-29153)."""
    tls_server_name: Annotated[str, Capability.SCHEMA_1_16] = ""
    """The name that is sent as SNI and must be in the certificate."""
    tcp_use_tls: Annotated[bool, Capability.SCHEMA_1_16] = field(default=False, name="TCPUseTLS")
    udp: Annotated[str, Capability.SCHEMA_1_16] = ""
    h2ping: Annotated[str, Capability.SCHEMA_1_16] = field(default="", name="H2PING")
    h2ping_use_tls: Annotated[bool, Capability.SCHEMA_1_16] = field(
        default=True, name="H2PingUseTLS"
    )
    os_service: Annotated[str, Capability.SCHEMA_1_16] = field(default="", name="OSService")
    failures_before_warning: Annotated[Int64, Capability.SCHEMA_1_16] = 0
    timeout_ns: Int64 = 0
    ttl_ns: Int64 = 0
    success_before_passing: Int64 = 0
    failures_before_critical: Int64 = 0
    proxy_http: Annotated[str, Tag.NO_CONFIG] = ""
    proxy_grpc: Annotated[str, Tag.NO_CONFIG] = ""
    deregister_critical_service_after_ns: Int64 = 0
    output_max_size: Int64 = 0

    @property
    def is_alias(self) -> bool:
        return bool(self.alias_node or self.alias_service)

    @property
    def kind(self) -> str:
        """`grpc`, `http`, `ttl`, `tcp`, `udp`, `alias`, `docker`, `script`, `h2ping`, `os_service`, or "" if
        no kind is set."""
        if self.grpc and self.interval_ns > 0:
            return "grpc"
        if self.http and self.interval_ns > 0:
            return "http"
        if self.ttl_ns > 0:
            return "ttl"
        if self.tcp and self.interval_ns > 0:
            return "tcp"
        if self.udp and self.interval_ns > 0:
            return "udp"
        if self.is_alias:
            return "alias"
        if self.script_args:
            return "docker" if self.docker_container_id and self.interval_ns > 0 else "script"
        if self.h2ping and self.interval_ns > 0:
            return "h2ping"
        return "os_service" if self.os_service and self.interval_ns > 0 else ""

    def validate(self) -> None:
        """Raises `DefinitionError` unless this describes exactly one check."""
        probes = any((
            self.script_args, self.http, self.tcp, self.grpc, self.udp, self.h2ping, self.os_service,
        ))  # fmt: skip
        if self.interval_ns > 0 and self.ttl_ns > 0:
            raise DefinitionError("Interval and TTL cannot both be specified")
        if probes and self.interval_ns <= 0:
            raise DefinitionError("Interval must be > 0 for Script, HTTP, or TCP checks")
        if probes and self.is_alias:
            raise DefinitionError("Interval cannot be set for Alias checks")
        if self.is_alias and self.ttl_ns > 0:
            raise DefinitionError("TTL must be not be set for Alias checks")
        if not probes and not self.is_alias and self.ttl_ns <= 0:
            raise DefinitionError("TTL must be > 0 for TTL checks")
        if self.output_max_size < 0:
            raise DefinitionError("MaxOutputMaxSize must be positive")
        if self.failures_before_warning > self.failures_before_critical:
            raise DefinitionError(
                "FailuresBeforeWarning can't be higher than FailuresBeforeCritical"
            )


class CheckDefinition(CheckType, frozen=True, gc=False):
    """A separate check of the node, or of the service `service_id`. Go calls `check_id` ID."""

    check_id: Annotated[str, Alias("id")] = field(default="", name="ID")
    service_id: str = ""
    token: str = ""

    def how(self) -> CheckType:
        """Returns how the check runs, without its service and its token."""
        return CheckType(**{name: getattr(self, name) for name in CheckType.__struct_fields__})

    def health_check(self, node: str) -> HealthCheck:
        """Returns the check for the catalog. It is critical unless the definition has another status."""
        return HealthCheck(
            node=node,
            check_id=self.check_id or self.name,
            name=self.name,
            status=self.status or CRITICAL,
            notes=self.notes,
            service_id=self.service_id,
            type=self.kind,
        )


class ServiceDefinition(GoStruct, frozen=True, gc=False):
    """A service with its checks. `token` is used to register it in the catalog."""

    service: NodeService
    checks: tuple[CheckType, ...] = ()
    token: str = ""


@with_fields(untagged(NodeService, Tag.NO_CONFIG))
class ServiceBody(GoStruct, frozen=True, gc=False):
    """A service as users define it: the fields below and those of `NodeService`
    (`structs.ServiceDefinition`).

    It describes registrations with an agent, configuration files, and `Connect.SidecarService`.
    """

    FIELD_TAGS = Tag.SNAKE_CASE

    name: str = ""
    check: CheckType = CheckType()
    checks: list[CheckType | None] | None = None
    token: str = ""
    proxy: ConnectProxyConfig | None = None
    connect: ServiceConnect | None = None

    def as_stored(self) -> dict[str, Any]:
        """Returns the fields that are set, so that equal definitions give equal maps."""
        return dict(_without_defaults(self))


def _without_defaults(value: Any) -> Any:
    if isinstance(value, Struct):
        pairs = zip(declared_fields(type(value)), astuple(value), strict=True)
        return {f.encode_name: _without_defaults(item) for f, item in pairs if item != f.default}
    if isinstance(value, dict):
        return {key: _without_defaults(item) for key, item in value.items()}
    return list(map(_without_defaults, value)) if isinstance(value, list) else value


def with_stored_sidecar(service: NodeService) -> NodeService:
    """Returns the service with its sidecar definition in the same form, whichever program encoded it."""
    if not (given := service.connect.sidecar_service):
        return service
    try:
        stored = decode(encode(given), ServiceBody).as_stored()
    except WireError:  # earlier versions did not check it, and Consul could not restore it
        stored = None
    return replace(service, connect=replace(service.connect, sidecar_service=stored))


def is_any_address(text: str) -> bool:
    """Returns True for the unspecified address (0.0.0.0 or ::), which nobody can connect to."""
    try:
        return ipaddress.ip_address(text).is_unspecified
    except ValueError:
        return False


def validate_status(status: str) -> bool:
    """Returns True if `status` is a valid status of a check."""
    return status in HEALTH_STATES


def multierror(problems: list[str]) -> str:
    """Returns the message of hashicorp/go-multierror for these problems."""
    count = "1 error" if len(problems) == 1 else f"{len(problems)} errors"
    return f"{count} occurred:\n" + "".join(f"\t* {problem}\n" for problem in problems) + "\n"
