"""The arguments of `builtin/property-override`. Paths and values are checked where Envoy's types are."""

from collections.abc import Iterator
from typing import Any, override

from msgspec import field

from proconsul.domain.catalog.types import CONNECT_PROXY
from proconsul.domain.mesh.config_entries.extensions.arguments import (
    ArgumentBlock,
    ExtensionArguments,
    ExtensionService,
    choice_problems,
)
from proconsul.domain.mesh.config_entries.extensions.scope import INBOUND, OUTBOUND


class PatchFilter(ArgumentBlock, frozen=True):
    """Selects resources. Without `services`, it selects those of all upstreams."""

    resource_type: str = ""
    traffic_direction: str = ""
    services: list[ExtensionService] = field(default_factory=list)

    @override
    def problems(self) -> Iterator[str]:
        types = ("cluster", "cluster-load-assignment", "listener", "route")
        yield from choice_problems("ResourceType", self.resource_type, *types)
        yield from choice_problems("TrafficDirection", self.traffic_direction, INBOUND, OUTBOUND)
        if self.services and self.traffic_direction != OUTBOUND:
            yield "Services needs the TrafficDirection outbound"
        if not all(service.name for service in self.services):
            yield "each of the Services needs a Name"


class PropertyPatch(ArgumentBlock, frozen=True):
    """Replaces or clears one field, like an operation of JSON Patch (RFC 6902)."""

    resource_filter: PatchFilter = PatchFilter()
    op: str = ""
    path: str = ""
    value: Any = None

    @override
    def problems(self) -> Iterator[str]:
        yield from choice_problems("Op", self.op, "add", "remove")
        if (self.op == "add") == (self.value is None):
            yield "the Op add needs a Value, and remove takes none"


class OverrideArguments(ExtensionArguments, frozen=True):
    """With `debug`, the error for a wrong path lists all fields, and not only similar ones."""

    patches: list[PropertyPatch] = field(default_factory=list)
    debug: bool = False

    @override
    def problems(self) -> Iterator[str]:
        yield from choice_problems("ProxyType", self.proxy_type, "", CONNECT_PROXY)
        if not self.patches:
            yield "Patches needs at least one patch"
