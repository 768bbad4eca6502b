"""Requests for every blocking query in the method table, about the rows that `wake_commands` writes."""

from __future__ import annotations

from typing import Any

from wake_commands import IDS, KEYS, TREES

from proconsul.domain import mesh_requests as mr
from proconsul.domain.options import QueryMeta
from proconsul.rpc.methods import METHODS

NEVER_BLOCK = frozenset({
    "Txn.Read", "ACL.PolicyResolve", "ACL.RoleResolve", "ACL.GetPolicy",
    "PreparedQuery.Explain", "PreparedQuery.Execute", "PreparedQuery.ExecuteRemote",
})  # fmt: skip
"""Their responses have the field for an index, but they ignore that of the request, as in Consul."""
BLOCKING = [
    name
    for name, method in METHODS.items()
    if method.is_read
    and QueryMeta in getattr(method.response, "__mro__", ())
    and name not in NEVER_BLOCK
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

FIELDS: dict[str, list[dict[str, Any]]] = {
    "Catalog.ListNodes": [{}, _ZONE],
    "Catalog.ListServices": [{}, _ZONE, {"filter": 'NodeMeta.zone == "a"'}],
    "Catalog.ServiceList": _ALL,
    "Catalog.ServiceNodes": [*_INSTANCES, {"service_address": "10.1.1.1"}],
    "Catalog.NodeServices": _NODES_AND_IDS,
    "Catalog.NodeServiceList": _NODES,
    "Catalog.GatewayServices": _each("service_name", "gw", "gw2"),
    "Health.ChecksInState": [*_each("state", "any", "passing"), {"state": "any", **_ZONE}],
    "Health.NodeChecks": _NODES,
    "Health.ServiceChecks": _SERVICES,
    "Health.ServiceNodes": [*_INSTANCES, *_each("service_name", "web", "db", ingress=True)],
    "KVS.Get": _each("key", *KEYS[:2]),
    "KVS.List": _each("key", *TREES),
    "KVS.ListKeys": _each("prefix", "", "cfg/", "cfg/app/", separator="/"),
    "Session.Get": _each("session_id", IDS[0]),
    "Session.List": _ALL,
    "Session.NodeSessions": _NODES,
    "Internal.NodeInfo": _NODES,
    "Internal.NodeDump": _ALL,
    "Internal.ServiceDump": [
        {},
        {"mesh_since": 0},
        *_each("service_kind", "", "mesh-gateway", use_service_kind=True),
    ],
    "Internal.GatewayServiceDump": _each("service_name", "gw", "gw2"),
    "Coordinate.ListNodes": _ALL,
    "Coordinate.Node": _NODES,
    "FederationState.Get": _each("datacenter", "dc2"),
    "FederationState.List": _ALL,
    "FederationState.ListMeshGateways": _ALL,
    "Operator.Usage": _ALL,
    "ACL.TokenRead": [
        {"token_id": IDS[0], "token_id_type": "accessor"},
        {"token_id": "restricted", "token_id_type": "secret"},
    ],
    "ACL.TokenList": [{}, {"policy": IDS[0]}, {"role": IDS[0]}],
    "ACL.TokenBatchRead": _each("accessor_ids", list(IDS)),
    "ACL.PolicyRead": [{"policy_id": IDS[0]}, {"policy_name": "a"}],
    "ACL.PolicyList": _ALL,
    "ACL.PolicyBatchRead": _each("policy_ids", list(IDS)),
    "ACL.RoleRead": [{"role_id": IDS[0]}, {"role_name": "a"}],
    "ACL.RoleList": [{}, {"policy": IDS[0]}],
    "ACL.RoleBatchRead": _each("role_ids", list(IDS)),
    "ACL.BindingRuleRead": _each("binding_rule_id", IDS[0]),
    "ACL.BindingRuleList": _ALL,
    "ACL.AuthMethodRead": _each("auth_method_name", "a"),
    "ACL.AuthMethodList": _ALL,
    "ACL.Get": _each("acl", "legacy"),
    "ACL.List": _ALL,
    "ConnectCA.Roots": _ALL,
    "DiscoveryChain.Get": _each("name", "web"),
    "ConfigEntry.Get": _each("kind", "service-defaults", "service-intentions", name="web"),
    "ConfigEntry.List": _each("kind", "", "service-resolver", "service-intentions"),
    "ConfigEntry.ListAll": _ALL,
    "ConfigEntry.ResolveServiceConfig": _each("name", "web", upstreams=["db"]),
    "Intention.Get": _each("intention_id", IDS[0]),
    "Intention.List": [{}, {"stored_intentions": True}],
    "Intention.Match": _each(
        "match", *(mr.IntentionQueryMatch(side, _WEB) for side in ("source", "destination"))
    ),
    "PreparedQuery.Get": _each("query_id", IDS[0]),
    "PreparedQuery.List": _ALL,
}

PATHS = (
    "kv/cfg/app/a", "kv/cfg/?recurse", "kv/cfg/app/?keys", "catalog/nodes?near=n2", "catalog/services",
    "catalog/service/web", "catalog/connect/web", "catalog/node/n1", "catalog/node-services/aa",
    "catalog/gateway-services/gw", "health/node/n1", "health/checks/web",
    "health/checks/web?node-meta=zone:a",
    "health/state/any?node-meta=zone:a", "health/service/web", "health/service/db?passing",
    "health/connect/web", "health/ingress/web", "internal/ui/node/n1", "internal/ui/services", "session/list",
    "coordinate/nodes", "discovery-chain/web", "config/service-defaults", "connect/intentions", "acl/tokens",
    "query",
)  # fmt: skip
"""These HTTP requests go through the response cache."""
