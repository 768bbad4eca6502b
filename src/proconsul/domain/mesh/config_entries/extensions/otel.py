"""The arguments of `builtin/otel-access-logging`, as Consul's manual describes them."""

from collections.abc import Iterator
from typing import Any, override

from msgspec import field

from proconsul.domain.mesh.config_entries.extensions.arguments import (
    SECOND_NS,
    ArgumentBlock,
    ExtensionCallee,
    ExtensionRetries,
    FilterArguments,
    GrpcTarget,
    count_problems,
)


class OtelConfig(ArgumentBlock, frozen=True):
    """The block `Config`. The body and the attributes are formats of Envoy's access logs."""

    log_name: str = ""
    grpc_service: GrpcTarget = field(default=GrpcTarget(), name="GrpcService")
    buffer_flush_interval_ns: int = SECOND_NS
    buffer_size_bytes: int = 16384
    filter_state_objects_to_log: list[str] = field(default_factory=list)
    retry_policy: ExtensionRetries | None = None
    body: Any = None
    attributes: dict[str, Any] = field(default_factory=dict)
    resource_attributes: dict[str, Any] = field(default_factory=dict)

    @override
    def problems(self) -> Iterator[str]:
        yield from count_problems("BufferSizeBytes", self.buffer_size_bytes)
        if self.buffer_flush_interval_ns <= 0:
            yield "BufferFlushInterval must be positive"


class OtelArguments(FilterArguments, frozen=True):
    """Sends a record of each request or connection to an OTLP collector."""

    config: OtelConfig = OtelConfig()

    @property
    @override
    def callee(self) -> ExtensionCallee | None:
        return ExtensionCallee(self.config.grpc_service.target, "grpc")
