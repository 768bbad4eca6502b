"""Requests for every blocking query in the method table, about the rows that `wake_commands` writes."""

from typing import Any

from proconsul.domain.enrolment.token_claims import HeldToken
from proconsul.domain.federation.sync import ChangesResponse
from proconsul.domain.mesh import requests as mr
from proconsul.domain.options import QueryMeta
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Method
from tests.property.wake_commands import IDS, KEYS, TREES
from tests.property.wake_peers import PEER

NEVER_BLOCK = frozenset({
    methods.TXN_READ, methods.ACL_POLICY_RESOLVE, methods.ACL_ROLE_RESOLVE, methods.ACL_GET_POLICY,
    methods.PREPARED_QUERY_EXPLAIN, methods.PREPARED_QUERY_EXECUTE, methods.PREPARED_QUERY_EXECUTE_REMOTE,
})  # fmt: skip
"""Their responses have the field for an index, but they ignore that of the request, as in Consul."""
ONLY_FOR_BRANCHES = frozenset({methods.CATALOG_BRANCH_LOOKUP, *methods.IN_A_BRANCH.values()})
"""No local caller can watch them. The simulations of branches do."""
BLOCKING = [
    method
    for method in METHODS.values()
    if method.is_read
    and QueryMeta in getattr(method.response, "__mro__", ())
    and method is not methods.INTERNAL_LINKS  # It reports connections, and not the store.
    and method is not methods.PREPARED_QUERY_SUBSETS  # The leader has them only in memory.
    # Only an enrolled machine can watch these.
    and method not in (methods.ENTRANCE_PEOPLE, methods.MACHINES_DEVICES)
    and method.response is not ChangesResponse  # It waits for another tag, and not for an index.
    and method not in NEVER_BLOCK | ONLY_FOR_BRANCHES
]


def _each(field: str, *values: Any, **common: Any) -> list[dict[str, Any]]:
    return [{field: value, **common} for value in values]


_ALL: list[dict[str, Any]] = [{}]
_ZONE = {"node_meta_filters": {"zone": "a"}}
_NODES = _each("node", "n1", "n2")
_NODES_AND_IDS = _each("node", "n1", "n2", "N1", "aa", IDS[0])
_SERVICES = [*_each("service_name", "web", "db"), {"service_name": "web", **_ZONE}]
_INSTANCES = [
    *_SERVICES,
    *_each("service_name", "web", "db", connect=True),
    {"service_name": "web", "tag_filter": True, "service_tags": ["v1"]},
]
_WEB = [mr.IntentionMatchEntry("default", "web")]

_FIELDS: dict[Method, list[dict[str, Any]]] = {
    methods.CATALOG_LIST_NODES: [{}, _ZONE],
    methods.CATALOG_LIST_SERVICES: [{}, _ZONE, {"filter": 'NodeMeta.zone == "a"'}],
    methods.CATALOG_SERVICE_LIST: _ALL,
    methods.CATALOG_SERVICE_NODES: [*_INSTANCES, {"service_address": "10.1.1.1"}],
    methods.CATALOG_NODE_SERVICES: _NODES_AND_IDS,
    methods.CATALOG_NODE_SERVICE_LIST: _NODES,
    methods.CATALOG_GATEWAY_SERVICES: _each("service_name", "gw", "gw2"),
    methods.HEALTH_CHECKS_IN_STATE: [*_each("state", "any", "passing"), {"state": "any", **_ZONE}],
    methods.HEALTH_NODE_CHECKS: _NODES,
    methods.HEALTH_SERVICE_CHECKS: _SERVICES,
    methods.HEALTH_SERVICE_NODES: [*_INSTANCES, *_each("service_name", "web", "db", ingress=True)],
    methods.KVS_GET: _each("key", *KEYS[:2]),
    methods.KVS_LIST: _each("key", *TREES),
    methods.KVS_LIST_KEYS: _each("prefix", "", "cfg/", "cfg/app/", separator="/"),
    methods.SESSION_GET: _each("session_id", IDS[0]),
    methods.SESSION_LIST: _ALL,
    methods.SESSION_NODE_SESSIONS: _NODES,
    methods.INTERNAL_NODE_INFO: _NODES,
    methods.INTERNAL_NODE_DUMP: [{}, {"peer_name": ""}],
    methods.INTERNAL_SERVICE_DUMP: [
        {},
        {"mesh_since": 0},
        {"peer_name": ""},
        *_each("service_kind", "", "mesh-gateway", use_service_kind=True),
    ],
    methods.INTERNAL_GATEWAY_SERVICE_DUMP: _each("service_name", "gw", "gw2"),
    methods.INTERNAL_IMPLICIT_UPSTREAMS: _each("service_name", "db", "web"),
    methods.INTERNAL_INTENTION_UPSTREAMS: _each("service_name", "db"),
    methods.INTERNAL_INTENTION_DESTINATIONS: _each("service_name", "db"),
    methods.INTERNAL_SERVICE_GATEWAYS: _each(
        "service_name", "web", service_kind="terminating-gateway"
    ),
    methods.INTERNAL_PEERED_UPSTREAMS: _ALL,
    methods.INTERNAL_EXPORTED_SERVICES: _ALL,
    methods.INTERNAL_EXPORTED_TO_PEER: _each("peer_name", PEER),
    methods.INTERNAL_DIALED_PEERINGS: _each("service_name", "gw"),
    methods.INTERNAL_LIST_EXPORTS: _ALL,
    methods.INTERNAL_LIST_IMPORTS: _ALL,
    methods.PEERING_READ: _each("name", PEER),
    methods.PEERING_LIST: _ALL,
    methods.PEERING_TRUST_BUNDLE: _each("name", PEER),
    methods.PEERING_TRUST_BUNDLES: _each("kind", "", "mesh-gateway", service_name="web"),
    methods.COORDINATE_LIST_NODES: _ALL,
    methods.COORDINATE_NODE: _NODES,
    methods.FEDERATION_STATE_GET: _each("datacenter", "dc2"),
    methods.FEDERATION_STATE_LIST: _ALL,
    methods.FEDERATION_STATE_LIST_MESH_GATEWAYS: _ALL,
    methods.OPERATOR_USAGE: _ALL,
    methods.MACHINES_MISSING_TOKENS: [{"held": (HeldToken("agent", "restricted"),)}],
    methods.ACL_TOKEN_READ: [
        {"token_id": IDS[0], "token_id_type": "accessor"},
        {"token_id": "restricted", "token_id_type": "secret"},
    ],
    methods.ACL_TOKEN_LIST: [{}, {"policy": IDS[0]}, {"role": IDS[0]}],
    methods.ACL_TOKEN_BATCH_READ: _each("accessor_ids", list(IDS)),
    methods.ACL_POLICY_READ: [{"policy_id": IDS[0]}, {"policy_name": "a"}],
    methods.ACL_POLICY_LIST: _ALL,
    methods.ACL_POLICY_BATCH_READ: _each("policy_ids", list(IDS)),
    methods.ACL_ROLE_READ: [{"role_id": IDS[0]}, {"role_name": "a"}],
    methods.ACL_ROLE_LIST: [{}, {"policy": IDS[0]}],
    methods.ACL_ROLE_BATCH_READ: _each("role_ids", list(IDS)),
    methods.ACL_BINDING_RULE_READ: _each("binding_rule_id", IDS[0]),
    methods.ACL_BINDING_RULE_LIST: _ALL,
    methods.ACL_AUTH_METHOD_READ: _each("auth_method_name", "a"),
    methods.ACL_AUTH_METHOD_LIST: _ALL,
    methods.ACL_GET: _each("acl", "legacy"),
    methods.ACL_LIST: _ALL,
    methods.CONNECT_CA_ANCHORS: _ALL,
    methods.CONNECT_CA_LEAF_HOLDERS: _ALL,
    methods.CONNECT_CA_ROOTS: _ALL,
    methods.DISCOVERY_CHAIN_GET: [{"name": "web"}, {"name": "web", "evaluate_in_partition": ""}],
    methods.CONFIG_ENTRY_GET: _each("kind", "service-defaults", "service-intentions", name="web"),
    methods.CONFIG_ENTRY_LIST: _each("kind", "", "service-resolver", "service-intentions"),
    methods.CONFIG_ENTRY_LIST_ALL: [{}, {"kinds": ["service-intentions"]}],
    methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG: _each("name", "web", upstreams=["db"]),
    methods.INTENTION_GET: _each("intention_id", IDS[0]),
    methods.INTENTION_LIST: [{}, {"stored_intentions": True}],
    methods.INTENTION_MATCH: _each(
        "match", *(mr.IntentionQueryMatch(side, _WEB) for side in ("source", "destination"))
    ),
    methods.PREPARED_QUERY_GET: _each("query_id", IDS[0]),
    methods.PREPARED_QUERY_LIST: _ALL,
}
_ONLY_OURS = {"peer_name", "ingress", "mesh_since"}
FIELDS = {
    method: requests
    + [
        fields | {"peer_name": PEER}
        for fields in requests
        if method.accepts_peer and _ONLY_OURS.isdisjoint(fields)
    ]
    for method, requests in _FIELDS.items()
}
"""Each request that can name a peer is also sent with one."""

PATHS = (
    "kv/cfg/app/a", "kv/cfg/?recurse", "kv/cfg/app/?keys", "catalog/nodes?near=n2", "catalog/services",
    "catalog/service/web", "catalog/connect/web", "catalog/node/n1", "catalog/node-services/aa",
    "catalog/gateway-services/gw", "health/node/n1", "health/checks/web",
    "health/checks/web?node-meta=zone:a",
    "health/state/any?node-meta=zone:a", "health/service/web", "health/service/db?passing",
    "health/connect/web", "health/ingress/web", "internal/ui/node/n1", "internal/ui/services", "session/list",
    "coordinate/nodes", "discovery-chain/web", "config/service-defaults", "connect/intentions", "acl/tokens",
    "query", "health/service/web?peer=east", "health/connect/web?peer=east", "catalog/services?peer=east",
    "catalog/node/n1?peer=east", "health/checks/web?peer=east",
)  # fmt: skip
"""These HTTP requests go through the response cache."""
