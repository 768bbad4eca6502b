"""WAN federation states (`agent/structs/federation_state.go`)."""

from collections.abc import Iterable
from typing import Annotated

from msgspec import Raw

from proconsul.domain.base import ZERO_TIME, GoStruct, Uint64, bytes_of
from proconsul.domain.catalog.types import META_WAN_FEDERATION, CheckServiceNode, HealthCheck
from proconsul.domain.fields import Tag
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest
from proconsul.util.address import Address
from proconsul.wire.gotime import decode_time

SOURCES_TAG = "source_ips"
"""The Serf tag, and the key in the service `consul`, with the addresses other than the advertised one from
which a server connects to its gateways. Commas separate them."""
FEDERATION_UPSERT = "upsert"
FEDERATION_DELETE = "delete"


class FederationState(GoStruct, frozen=True, gc=False):
    """The mesh gateways of one datacenter, which all datacenters know. There is one record per datacenter."""

    datacenter: str = ""
    mesh_gateways: Annotated[list[CheckServiceNode] | None, Tag.OMIT_EMPTY] = None
    raw_updated_at: Raw = ZERO_TIME
    primary_modify_index: Uint64 = 0
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def updated_at_ns(self) -> int:
        """Unix time in nanoseconds. Raises `WireError` if a peer sent something else."""
        return decode_time(bytes_of(self.raw_updated_at))

    def compared_with(self, other: FederationState) -> bool:
        """Returns True if both states are equal, apart from the time and the indexes."""
        mine = self.mesh_gateways or []
        theirs = other.mesh_gateways or []
        return (
            self.datacenter == other.datacenter
            and len(mine) == len(theirs)
            and all(map(_is_same_instance, mine, theirs, strict=True))
        )


def _is_same_instance(gateway: CheckServiceNode, other: CheckServiceNode) -> bool:
    checks = gateway.checks or ()
    others = other.checks or ()
    return (
        gateway.node.is_same(other.node)
        and gateway.service.is_same(other.service)
        and len(checks) == len(others)
        and all(map(HealthCheck.is_same, checks, others, strict=True))
    )


class FederationStateRequest(WriteRequest, frozen=True, gc=False):
    """Writes a state, or deletes that of `state.datacenter`. It is also a record in snapshots."""

    datacenter: str = ""
    op: str = ""
    state: FederationState | None = None


class FederationStateQuery(QueryOptions, frozen=True, gc=False):
    """Requests the state of `target_datacenter`."""

    datacenter: str = ""
    target_datacenter: str = ""


class FederationStateResponse(QueryMeta, frozen=True, gc=False):
    state: FederationState | None = None


class IndexedFederationStates(QueryMeta, frozen=True, gc=False):
    states: list[FederationState] | None = None


class ServerReportRequest(QueryOptions, frozen=True, gc=False):
    """Asks the server `node` of a datacenter, or any of its servers. Consul does not have this request."""

    datacenter: str = ""
    node: str = ""
    forwarded: bool = False
    """True once a server has passed it on, which happens at most once."""
    towards: str = ""
    """Probes need cover only the route to this datacenter."""
    neighbours_only: bool = False
    """Probes need not cover the datacenters that are reached only through relays."""


class ServerReport(GoStruct, frozen=True, gc=False):
    """A report in JSON, which is encoded once for all callers. `federation.status.reports` has the types."""

    document: str = ""


class ServerClock(GoStruct, frozen=True, gc=False):
    """The wall clock of the server `node`."""

    node: str = ""
    unix_s: float = 0.0


class InspectRequest(GoStruct, frozen=True, gc=False):
    """Asks a server about its health. A quiet request is repeated often, and accepts older results."""

    is_quiet: bool = False
    source_datacenter: str = ""
    """If set, the response leaves out the gateways of third datacenters."""
    spokes_digest: str = ""
    """The response leaves out the spokes if they have this digest."""


class DialBackRequest(GoStruct, frozen=True, gc=False):
    """Asks a server to connect to the caller through the gateways. The response is a cause, or ""."""

    source_datacenter: str = ""
    source_node: str = ""


def exposed(nodes: Iterable[CheckServiceNode]) -> list[CheckServiceNode]:
    """Returns the gateways that were started to carry servers' traffic, healthy or not."""
    return [n for n in nodes if (n.service.meta or {}).get(META_WAN_FEDERATION) == "1"]


def usable(nodes: Iterable[CheckServiceNode]) -> list[CheckServiceNode]:
    """Returns the gateways that carry servers' traffic and have no critical check."""
    return [node for node in exposed(nodes) if not node.is_critical]


def addresses(nodes: Iterable[CheckServiceNode], *, wan: bool) -> tuple[Address, ...]:
    """Returns the distinct addresses of `nodes`, sorted."""
    return tuple(sorted({node.best_address(wan=wan) for node in nodes}))
