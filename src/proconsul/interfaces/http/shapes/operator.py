"""The bodies of the routes for operators of a datacenter or a federation."""

from datetime import datetime
from typing import Annotated, Any

from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.promotion import ConflictSummary
from proconsul.domain.federation.states import FederationState
from proconsul.domain.fields import Tag
from proconsul.domain.operator.types import ServiceUsage
from proconsul.interfaces.http.shapes.common import ResultMeta


class LeaderTransferResult(GoStruct, frozen=True):
    """Whether the leadership was handed over."""

    success: bool


class _AutopilotServer(GoStruct, frozen=True):
    """The fields that both reports of autopilot have for a server."""

    id: str
    name: str
    address: str
    version: str
    last_contact: str
    last_term: int
    last_index: int
    healthy: bool
    stable_since: datetime


class AutopilotServerHealth(_AutopilotServer, frozen=True):
    """The health of one server."""

    serf_status: str
    leader: bool
    voter: bool


class AutopilotHealth(GoStruct, frozen=True):
    """The health of all servers."""

    healthy: bool
    failure_tolerance: int
    servers: list[AutopilotServerHealth] | None


class AutopilotServerState(_AutopilotServer, frozen=True):
    """The health and the role of one server."""

    node_status: str
    read_replica: bool
    status: str
    meta: dict[str, str]
    node_type: str


class AutopilotOverview(GoStruct, frozen=True):
    """The health and the roles of all servers, which are named by their IDs."""

    healthy: bool
    failure_tolerance: int
    optimistic_failure_tolerance: int
    servers: dict[str, AutopilotServerState]
    leader: str
    voters: list[str]
    read_replicas: Annotated[list[str] | None, Tag.OMIT_EMPTY] = None


class UsageReport(GoStruct, frozen=True):
    """The size of the catalog, by datacenter."""

    usage: dict[str, ServiceUsage]


class KeyringChange(GoStruct, frozen=True):
    """A gossip key in base64."""

    key: str


class SavedConflict(ConflictSummary, kw_only=True, frozen=True):
    """An object of any kind that a promotion has replaced."""

    row: Any


class MeshBarriers(GoStruct, frozen=True):
    outbound_only: list[str]
    """The datacenters to which only the tunnels of gateways lead."""
    has_http_proxy: bool = field(name="HasHTTPProxy")
    """True if an HTTP proxy leads out of this datacenter."""


class FollowPrimaryResult(GoStruct, frozen=True):
    """Whether the secondary now follows another cluster than before."""

    changed: bool


class RelayTopology(GoStruct, frozen=True):
    """The datacenters that forward for others, and those that connect only to them."""

    relays: list[str]
    spokes: list[str]
    outbound_only: list[str]
    often_offline: list[str]
    branches: list[str]


class FederationStateResult(ResultMeta, kw_only=True, frozen=True):
    """The federation state of one datacenter."""

    state: FederationState
