"""The kinds of requests that the agent's cache keeps (`agent/cache-types`, `CacheInfo` of the requests)."""

from collections.abc import Callable, Hashable
from typing import Any

import msgspec
from msgspec import Struct

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.rpc import methods
from proconsul.rpc.table import Method

_DAYS_S = 72 * 3600.0


class CacheType[RequestT = Any, ResponseT = Any](Struct, frozen=True):
    """One kind of request. Requests that differ in `fields` have separate entries."""

    name: str
    method: Method[RequestT, ResponseT]
    fields: tuple[str, ...]
    refresh: bool = True
    blocking: bool = True
    allow_stale: bool = True
    per_token: bool = True
    """Whether requests for other datacenters or with other tokens have separate entries."""
    depends_on_permissions: bool = True
    """Whether the response depends on the token's permissions."""
    may_read: Callable[[Authorizer, RequestT], bool] = lambda _authorizer, _request: True
    """Whether a token with these permissions can get any rows."""
    ttl_s: float = _DAYS_S
    """How long an entry is kept after the last request."""
    query_timeout_s: float = 600.0

    def key(self, request: Any) -> Hashable:
        """The key of the entry for a request."""
        values = tuple(_hashable(getattr(request, name)) for name in self.fields)
        if not self.per_token:
            return (self.name, *values)
        return (self.name, request.datacenter, request.token, *values)


def _hashable(value: Any) -> Hashable:
    if isinstance(value, dict):
        return tuple(sorted(value.items()))
    if isinstance(value, list):
        return tuple(sorted(value))
    if isinstance(value, msgspec.Struct):
        return msgspec.msgpack.encode(value)
    return value  # type: ignore[no-any-return]


def _in_catalog(authorizer: Authorizer, request: Any) -> Authorizer:
    return authorizer.for_imported() if request.peer_name else authorizer


def _may_read_service(authorizer: Authorizer, request: Any) -> bool:
    return _in_catalog(authorizer, request).service_read(request.service_name)


def _may_read_intentions(authorizer: Authorizer, request: Any) -> bool:
    return all(authorizer.intention_read(entry.name) for entry in request.match.entries or ())


_IN_DATACENTER = ("node_meta_filters", "filter", "peer_name")
_OF_SERVICE = (
    "node_meta_filters", "service_name", "service_tag", "service_tags", "service_address",
    "tag_filter", "connect", "filter", "ingress", "with_failover", "merge_central_config", "peer_name",
)  # fmt: skip

CA_ROOTS = CacheType(
    "connect-ca-root", methods.CONNECT_CA_ROOTS, (), allow_stale=False, depends_on_permissions=False
)
CA_ANCHORS = CacheType(
    "connect-ca-anchors",
    methods.CONNECT_CA_ANCHORS,
    (),
    allow_stale=False,
    depends_on_permissions=False,
)
DATACENTERS = CacheType(
    "catalog-datacenters",
    methods.CATALOG_LIST_DATACENTERS,
    (),
    refresh=False,
    blocking=False,
    per_token=False,
    depends_on_permissions=False,
)
LIST_SERVICES = CacheType(
    "catalog-list-services",
    methods.CATALOG_LIST_SERVICES,
    _IN_DATACENTER,
    may_read=lambda authorizer, request: _in_catalog(authorizer, request).service_read_any(),
)
CATALOG_SERVICES = CacheType(
    "catalog-services", methods.CATALOG_SERVICE_NODES, _OF_SERVICE, may_read=_may_read_service
)
HEALTH_SERVICES = CacheType(
    "health-services", methods.HEALTH_SERVICE_NODES, _OF_SERVICE, may_read=_may_read_service
)
NODE_SERVICES = CacheType(
    "node-services",
    methods.CATALOG_NODE_SERVICES,
    ("node", "filter", "peer_name"),
    may_read=lambda authorizer, request: _in_catalog(authorizer, request).node_read(request.node),
)
DISCOVERY_CHAIN = CacheType(
    "compiled-discovery-chain",
    methods.DISCOVERY_CHAIN_GET,
    (
        "name", "evaluate_in_datacenter", "evaluate_in_namespace", "override_mesh_gateway",
        "override_protocol", "override_connect_timeout_ns", "evaluate_in_partition",
    ),
    may_read=lambda authorizer, request: authorizer.service_read(request.name),
)  # fmt: skip
PEERINGS = CacheType(
    "peers",
    methods.PEERING_LIST,
    (),
    allow_stale=False,
    may_read=lambda authorizer, _request: authorizer.peering_read(),
)
PREPARED_QUERY = CacheType(
    "prepared-query",
    methods.PREPARED_QUERY_EXECUTE,
    ("query_id_or_name", "limit", "connect"),
    refresh=False,
    blocking=False,
)
INTENTION_MATCH = CacheType(
    "intention-match",
    methods.INTENTION_MATCH,
    ("match", "with_peers", "with_datacenters", "with_destinations", "with_people"),
    allow_stale=False,
    may_read=_may_read_intentions,
)
