"""The common parts of Consul's requests and responses (`agent/structs/structs.go`).

Go embeds them in its structs, and its codec puts their fields into the same map. Here they are therefore base
classes.
"""

from typing import Any

from msgspec import UNSET, UnsetType, field

from proconsul.domain.base import GoStruct, Int64, Uint64


class QueryOptions(GoStruct, frozen=True, gc=False):
    """The options of a read. Durations are in nanoseconds."""

    token: str = ""
    min_query_index: Uint64 = 0
    max_query_time_ns: Int64 = 0
    allow_stale: bool = False
    require_consistent: bool = False
    use_cache: bool = False
    max_stale_duration_ns: Int64 = 0
    max_age_ns: Int64 = 0
    must_revalidate: bool = False
    stale_if_error_ns: Int64 = 0
    filter: str = ""

    def options(self) -> dict[str, Any]:
        """Returns only the options of a request, for another query that is made on its behalf."""
        return {name: getattr(self, name) for name in QueryOptions.__struct_fields__}


class WriteRequest(GoStruct, frozen=True, gc=False):
    """The common part of all writes."""

    token: str = ""


class QueryMeta(GoStruct, frozen=True, gc=False):
    """The common part of all answers to reads. `last_contact_ns` is the age of a follower's data."""

    BACKEND = b"blocking-query"
    """The value of `X-Consul-Query-Backend`."""

    index: Int64 = 0
    last_contact_ns: Int64 = 0
    known_leader: bool = False
    consistency_level: str = ""
    is_filtered: bool | UnsetType = field(default=UNSET, name="ResultsFilteredByACLs")
    """True if ACLs have hidden rows from a caller with a token. It does not affect `index`."""


class CatalogMeta(QueryMeta, frozen=True, gc=False):
    """The common part of the responses that a group of datacenters can give, too."""

    missing_members: tuple[str, ...] | UnsetType = UNSET
    """The members for which a group has no current rows. It is unset unless the response is a group's."""

    @property
    def is_of_group(self) -> bool:
        """True if the rows come from several datacenters, so that each has to name its own."""
        return self.missing_members is not UNSET


class QuerySource(GoStruct, frozen=True, gc=False):
    """The location of the caller, for sorting by distance."""

    datacenter: str = ""
    segment: str = ""
    node: str = ""
    ip: str = field(default="", name="Ip")


class DatacentersRequest(QueryOptions, frozen=True, gc=False):
    """The request of `Catalog.ListDatacenters`."""

    for_reports: bool | UnsetType = UNSET
    """Only ours: leaves out those that give our datacenter no reports. A branch then lists only itself."""
    with_groups: bool | UnsetType = UNSET
    """Only ours: adds the names of the groups of datacenters."""


class DCSpecificRequest(QueryOptions, frozen=True, gc=False):
    """A query about one datacenter."""

    datacenter: str = ""
    node_meta_filters: dict[str, str] | None = None
    source: QuerySource = QuerySource()
    stored_intentions: bool | UnsetType = UNSET
    """Asks `Intention.List` for rows and entries separately, for replication. Consul ignores it."""
    legacy: bool | UnsetType = UNSET
    """Asks `Intention.List` for rows only. Consul's secondaries migrate once there are none.
    With False, the response also has the sources in cluster peers."""
    with_datacenters: bool | UnsetType = UNSET
    """Asks `Intention.List` for the sources that name a datacenter. Others get `without_datacenters`."""
    with_destinations: bool | UnsetType = UNSET
    """Asks `Intention.List` for the intentions that have a scope. Others get `without_scopes`."""
    kinds: list[str] | UnsetType | None = UNSET
    """`ConfigEntry.ListAll` of Consul 1.9 and later returns newer kinds only if they are named here."""
    peer_name: str | UnsetType = UNSET
    delta_base: str | UnsetType = UNSET
    """Only ours: the digest of a previous response, against which this one may be a delta (`rpc.delta`)."""
    known_branches: tuple[str, ...] | UnsetType = UNSET
    """Only ours: the branches whose anchors the calling branch needs. Without any, it gets all."""


class NodeSpecificRequest(QueryOptions, frozen=True, gc=False):
    """A query about one node."""

    datacenter: str = ""
    node: str = ""
    merge_central_config: bool | UnsetType = UNSET
    peer_name: str | UnsetType = UNSET


class ServiceSpecificRequest(QueryOptions, frozen=True, gc=False):
    """A query about one service."""

    datacenter: str = ""
    node_meta_filters: dict[str, str] | None = None
    service_name: str = ""
    service_tag: str = ""
    service_tags: list[str] | None = None
    service_address: str = ""
    tag_filter: bool = False
    source: QuerySource = QuerySource()
    connect: bool = False
    ingress: bool = False
    merge_central_config: bool | UnsetType = UNSET
    with_failover: bool | UnsetType = UNSET
    """Asks `Health.ServiceNodes` where DNS should fail over to. Consul ignores it."""
    service_kind: str | UnsetType = UNSET
    peer_name: str | UnsetType = UNSET
    health_filter_type: int | UnsetType = UNSET
    """1 leaves out critical instances, and 2 also those with a warning. Since 1.19, Consul's agents rely on
    this for DNS and `?passing`. Ours filter for themselves, because Consul's servers ignore it."""

    def wanted_tags(self) -> list[str]:
        """Returns the tags that an instance must have. Old clients send a single tag."""
        if not self.tag_filter:
            return []
        return [self.service_tag] if self.service_tag else list(self.service_tags or ())


class ServiceDumpRequest(QueryOptions, frozen=True, gc=False):
    """Requests all services with their nodes and checks, or only those of one kind."""

    datacenter: str = ""
    service_kind: str = ""
    use_service_kind: bool = False
    source: QuerySource = QuerySource()
    mesh_since: Uint64 | None = None
    """Asks only for instances in the mesh whose service has changed after this index. Consul ignores it."""
    mesh_cursor: str | UnsetType = UNSET
    """The `cursor` of the last response, or "". A server that can use it ignores `mesh_since`."""
    service_names: list[str] | UnsetType = UNSET
    """Asks only for the instances of these services. Consul returns all."""
    related_to: str | UnsetType = UNSET
    """Adds to those the proxies of this service, those with it as an upstream, and all API gateways.
    Of the instances with the same name, tags and upstreams, the response may then have only the first."""
    peer_name: str | UnsetType = UNSET


class ChecksInStateRequest(QueryOptions, frozen=True, gc=False):
    """Requests the checks with one status. `any` means all."""

    datacenter: str = ""
    node_meta_filters: dict[str, str] | None = None
    state: str = ""
    source: QuerySource = QuerySource()
    peer_name: str | UnsetType = UNSET
