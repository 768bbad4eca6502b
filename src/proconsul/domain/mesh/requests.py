"""Requests about config entries and intentions (`agent/structs/config_entry.go`, `intention.go`)."""

from typing import Any

from msgspec import UNSET, UnsetType, field

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.catalog.types import MeshGatewayConfig, ServiceName
from proconsul.domain.options import QueryOptions

_OWN_CAPABILITIES = THIS_BUILD.capabilities.to_tag()


class ConfigEntryQuery(QueryOptions, frozen=True, gc=False):
    """Requests one entry by kind and name, or all entries of a kind."""

    kind: str = ""
    name: str = ""
    datacenter: str = ""
    capabilities: str | UnsetType = UNSET
    """Only ours: what the caller can read, as in the tag `caps`. Without it, the caller is `OUTDATED`."""


def entry_query(kind: str, name: str = "", **options: Any) -> ConfigEntryQuery:
    """Returns a request that also gets the gateways and routes which an older agent would misread."""
    return ConfigEntryQuery(kind=kind, name=name, capabilities=_OWN_CAPABILITIES, **options)


class ServiceId(GoStruct, frozen=True, gc=False):
    """Go's `structs.ServiceID`."""

    id: str = ""


class PeeredServiceName(GoStruct, frozen=True, gc=False):
    """A service of this cluster, or with `peer` one that is imported from another."""

    service_name: ServiceName = ServiceName()
    peer: str = ""


class ServiceConfigRequest(QueryOptions, frozen=True, gc=False):
    """Requests the settings that config entries give a service and its upstreams.

    Versions of Consul name the upstreams in different fields. The response has the form that belongs to the
    field: `upstreams` before 1.7, then `upstream_ids`, and today `upstream_service_names`.
    """

    name: str = ""
    datacenter: str = ""
    upstreams: list[str] | None = None
    upstream_ids: list[ServiceId] | None = field(default=None, name="UpstreamIDs")
    mesh_gateway: MeshGatewayConfig | UnsetType = UNSET
    """The mode in the proxy's registration."""
    mode: str | UnsetType = UNSET
    upstream_service_names: list[PeeredServiceName] | UnsetType | None = UNSET


class IntentionMatchEntry(GoStruct, frozen=True, gc=False):
    namespace: str = ""
    name: str = ""


class IntentionQueryMatch(GoStruct, frozen=True, gc=False):
    """`type` is `source` or `destination`."""

    type: str = ""
    entries: list[IntentionMatchEntry] | None = None


class IntentionQueryCheck(GoStruct, frozen=True, gc=False):
    """Asks whether one service may connect to another. The names must be exact."""

    source_namespace: str = field(default="", name="SourceNS")
    source_name: str = ""
    destination_namespace: str = field(default="", name="DestinationNS")
    destination_name: str = ""
    source_type: str = ""


class IntentionQueryExact(GoStruct, frozen=True, gc=False):
    """Names one intention by its two services."""

    source_namespace: str = field(default="", name="SourceNS")
    source_name: str = ""
    destination_namespace: str = field(default="", name="DestinationNS")
    destination_name: str = ""
    source_partition: str = ""
    destination_partition: str = ""
    source_peer: str = ""
    source_sameness_group: str = ""


class IntentionQueryRequest(QueryOptions, frozen=True, gc=False):
    datacenter: str = ""
    intention_id: str = ""
    match: IntentionQueryMatch | None = None
    check: IntentionQueryCheck | None = None
    exact: IntentionQueryExact | UnsetType | None = UNSET
    """Consul 1.9 and later always send this field, and our agents never do."""
    with_peers: bool | UnsetType = UNSET
    """Also returns the sources in cluster peers, which Consul 1.8 would take for local services."""
    with_datacenters: bool | UnsetType = UNSET
    """Returns the sources that name a datacenter. Other callers get `without_datacenters`."""
    with_destinations: bool | UnsetType = UNSET
    """Returns the intentions for all called datacenters, with their scopes. Other callers get those that
    the answering datacenter enforces, as ordinary ones."""
    with_people: bool | UnsetType = UNSET
    """The caller applies `personal_identities`. Without this or `with_destinations`, it gets denials."""
    with_access: bool | UnsetType = UNSET
    """A check also returns its decision about requests."""


class DiscoveryChainRequest(QueryOptions, frozen=True, gc=False):
    """Requests the discovery chain of a service for one datacenter, with a proxy's overrides."""

    name: str = ""
    evaluate_in_datacenter: str = ""
    evaluate_in_namespace: str = ""
    override_mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    override_protocol: str = ""
    override_connect_timeout_ns: Int64 = 0
    datacenter: str = ""
    without_nearest: bool | UnsetType = UNSET
    """Ignores `service-failover` entries, which would rename the clusters of hand-written Envoy JSON."""
    evaluate_in_partition: str | UnsetType = UNSET
    """Callers that send this field, even if it is empty, get today's form of the chain."""
    any_form: bool | UnsetType = UNSET
    """Asks for today's form, but accepts the one that a server of Consul 1.8 gives."""
