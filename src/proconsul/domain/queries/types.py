"""Prepared queries (`agent/structs/prepared_query.go`)."""

from collections.abc import Callable, Sequence
from typing import Annotated

from msgspec import UNSET, UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.types import REDACTED
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.catalog.validate import check_node_meta
from proconsul.domain.fields import Later, Tag
from proconsul.domain.options import QueryMeta, QueryOptions, QuerySource, WriteRequest
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.refusal import Refusal

NAME_PREFIX_MATCH = "name_prefix_match"
"""The only type of templates. The query's name is a prefix of the names that it answers."""

CREATE = "create"
UPDATE = "update"
DELETE = "delete"

SESSION_BYTES_MAX = 4 << 20
"""The limit for one session's unnamed queries. Storing them needs no permissions."""
UNNAMED_BYTES_MAX = 32 << 20
"""The limit for the unnamed queries of all sessions together."""
_FAILOVERS_MAX = 1024
"""How many calls one execution may cause. A query may name the same datacenter many times."""


class QueryFailoverTarget(GoStruct, frozen=True, gc=False):
    """A datacenter or a peer for a failover, as clients since Consul 1.14 may name it."""

    datacenter: str = ""
    peer: Later[str] = UNSET


class QueryDatacenterOptions(GoStruct, frozen=True, gc=False):
    """The targets of a failover: first the `nearest_n`, then the named ones."""

    nearest_n: Int64 = 0
    datacenters: list[str] | None = None
    targets: Annotated[
        list[QueryFailoverTarget] | UnsetType | None, Tag.OMIT_EMPTY, Capability.SCHEMA_1_16
    ] = UNSET

    @property
    def named(self) -> list[QueryFailoverTarget]:
        """The named datacenters and peers, in either form."""
        return [*map(QueryFailoverTarget, self.datacenters or ())] or self.targets or []

    def among(
        self, nearest: Sequence[str], may_serve: Callable[[str], bool]
    ) -> list[QueryFailoverTarget]:
        """Returns the targets to try, in order. `nearest` has all other datacenters, the nearest first.

        One for which `may_serve` is False is tried only if it is named.
        """
        chosen = list(filter(may_serve, nearest))[: max(self.nearest_n, 0)]
        others = set(nearest).difference(chosen)
        named = [target for target in self.named if target.peer or target.datacenter in others]
        return [*map(QueryFailoverTarget, chosen), *named][:_FAILOVERS_MAX]


class QueryDNSOptions(GoStruct, frozen=True, gc=False):
    """The TTL of DNS answers, as a Go duration."""

    ttl: str = ""


class ServiceQuery(GoStruct, frozen=True, gc=False):
    """Selects instances. If a tag begins with `!`, they must not have it."""

    service: str = ""
    failover: QueryDatacenterOptions = QueryDatacenterOptions()
    only_passing: bool = False
    ignore_check_ids: list[str] | None = field(default=None, name="IgnoreCheckIDs")
    near: str = ""
    tags: list[str] | None = None
    node_meta: dict[str, str] | None = None
    service_meta: dict[str, str] | None = None
    connect: bool = False
    peer: Later[str] = UNSET


class QueryTemplateOptions(GoStruct, frozen=True, gc=False):
    """If a type is set, the query is a template, and its texts are filled in from the requested name."""

    type: str = ""
    regexp: str = ""
    remove_empty_tags: bool = False


class PreparedQuery(GoStruct, frozen=True, gc=False):
    """A stored query. `token` is used when it is executed, and is hidden from most callers."""

    id: str = ""
    name: str = ""
    session: str = ""
    token: str = ""
    template: QueryTemplateOptions = QueryTemplateOptions()
    service: ServiceQuery = ServiceQuery()
    dns: QueryDNSOptions = QueryDNSOptions()
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def is_template(self) -> bool:
        return bool(self.template.type)

    @property
    def acl_prefix(self) -> str | None:
        """The name that permissions must cover; None if everybody who knows the ID may use the query."""
        return self.name if self.name or self.is_template else None


class PreparedQueryRequest(WriteRequest, frozen=True, gc=False):
    """Creates, updates or deletes a query."""

    datacenter: str = ""
    op: str = ""
    query: PreparedQuery | None = None


class PreparedQuerySpecificRequest(QueryOptions, frozen=True, gc=False):
    """Requests one query by its ID."""

    datacenter: str = ""
    query_id: str = ""


class IndexedPreparedQueries(QueryMeta, frozen=True, gc=False):
    queries: list[PreparedQuery] | None = None


class PreparedQueryExecuteRequest(QueryOptions, frozen=True, gc=False):
    """Executes or explains a query. `agent` is the caller.

    Results are sorted by their distance to `source`.
    """

    datacenter: str = ""
    query_id_or_name: str = field(default="", name="QueryIDOrName")
    limit: Int64 = 0
    connect: bool = False
    source: QuerySource = QuerySource()
    agent: QuerySource = QuerySource()
    caller_datacenter: str | UnsetType = UNSET
    """Set by a proxy, which may have to call the result through mesh gateways."""


class PreparedQueryExecuteRemoteRequest(QueryOptions, frozen=True, gc=False):
    """Executes a query that the other datacenter does not have. It does not fail over any further."""

    datacenter: str = ""
    query: PreparedQuery = PreparedQuery()
    limit: Int64 = 0
    connect: bool = False


class InAnyOrder(list[CheckServiceNode]):
    """Instances in random order. Code in this process may shuffle them again."""


class PreparedQueryExecuteResponse(QueryMeta, frozen=True, gc=False):
    """The instances, the datacenter or else the peer where they were found, and the number of failovers."""

    service: str = ""
    nodes: list[CheckServiceNode] | None = None
    dns: QueryDNSOptions = QueryDNSOptions()
    datacenter: str = ""
    failovers: Int64 = 0
    peer_name: str | UnsetType = UNSET
    ignores_labels: bool | UnsetType = UNSET
    """Set if the query names no tag and no metadata, so that a mesh gateway may choose any instance."""
    gateway_subset: str | UnsetType = UNSET
    """Otherwise, for a proxy of another datacenter: the subset by which gateways keep to the query."""
    is_subset_served: bool | UnsetType = UNSET
    """Set if all healthy gateways there are known to serve such subsets."""


class SubsetAnnouncement(QueryOptions, frozen=True, gc=False):
    """Tells a datacenter that proxies call the instances that meet these conditions."""

    datacenter: str = ""
    conditions: ServiceQuery = ServiceQuery()


class AnnouncedSubset(GoStruct, frozen=True, gc=False):
    """Whether gateways are offered the subset, and whether all healthy ones read such offers."""

    is_accepted: bool = False
    is_served: bool = False


class GatewaySubsetsRequest(QueryOptions, frozen=True, gc=False):
    """Requests the announced subsets for one instance of the service `gateway`."""

    datacenter: str = ""
    node: str = ""
    gateway: str = ""
    gateway_id: str = ""


class GatewaySubsets(QueryMeta, frozen=True, gc=False):
    """The conditions of the announced subsets. `index` is a checksum."""

    subsets: list[ServiceQuery] | None = None


class PreparedQueryExplainResponse(QueryMeta, frozen=True, gc=False):
    """The query for a name, with its template filled in."""

    query: PreparedQuery = PreparedQuery()


def counted_bytes(query: PreparedQuery) -> int:
    """Returns the size of a query for the limits: 4 KiB, its texts, and 64 bytes for each item."""
    size = size_of(query)
    return 4096 + size.chars + 64 * size.values


def query_problem(query: PreparedQuery) -> Refusal | None:
    """Returns what is wrong with a query that is to be stored, in Consul's words (`parseQuery`), or None."""
    service = query.service
    if not query.name and not query.template.type and not query.session:
        return Refusal("Must be bound to a session")
    if query.token == REDACTED:
        return Refusal(
            f"Bad Token '{query.token}', it looks like a query definition with a redacted token"
            " was submitted"
        )
    if not service.service:
        return Refusal("Must provide a Service name to query")
    return (
        _failover_problem(service.failover)
        or check_node_meta(service.node_meta, allow_reserved=True)
        or _ttl_problem(query.dns.ttl)
    )


def _failover_problem(failover: QueryDatacenterOptions) -> Refusal | None:
    if failover.nearest_n < 0:
        return Refusal(f"Bad NearestN '{failover.nearest_n}', must be >= 0")
    if failover.targets and (failover.nearest_n or failover.datacenters):
        return Refusal("Targets cannot be populated with NearestN or Datacenters")
    if any(bool(target.datacenter) == bool(target.peer) for target in failover.targets or ()):
        return Refusal("Each of the failover's Targets must name either a Datacenter or a Peer")
    return None


def _ttl_problem(ttl: str) -> Refusal | None:
    if not ttl:
        return None
    try:
        ttl_ns = parse_duration_ns(ttl)
    except ValueError as error:
        return Refusal(f"Bad DNS TTL '{ttl}': {error}")
    return Refusal(f"DNS TTL '{ttl_ns}', must be >=0") if ttl_ns < 0 else None
