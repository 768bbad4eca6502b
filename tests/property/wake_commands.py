"""Strategies for Raft commands of all kinds. They use few names, so that the commands meet each other."""

from typing import Any

from hypothesis import strategies as st

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.catalog import coordinate
from proconsul.domain.catalog import types as c
from proconsul.domain.federation import states as federation
from proconsul.domain.kv import session, txn
from proconsul.domain.kv import types as kv
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries import kinds as k
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as intention
from proconsul.domain.queries import types as prepared_query

type Command = tuple[Type, Any]

IDS = ("aaaaaaaa-0000-0000-0000-000000000001", "aabbbbbb-0000-0000-0000-000000000002")
KEYS = ("cfg", "cfg/app/a", "cfg/app/b", "cfg/shared/a", "cfg/secret", "other")
TREES = ("", "c", "cfg/", "cfg/app", "cfg/app/", "cfg/shared/")
RULES = (
    """
    key_prefix "cfg/app/" { policy = "read" } key_prefix "cfg/shared/" { policy = "read" }
    node "n1" { policy = "read" } session "n1" { policy = "read" } query "a" { policy = "read" }
    service "web" { policy = "read" } service "gw" { policy = "read" } service "proxy" { policy = "read" }
    """,
    """
    key "cfg/app/a" { policy = "read" } key_prefix "other" { policy = "read" } acl = "read"
    node_prefix "" { policy = "read" } service "Web" { policy = "read" } service "db" { policy = "write" }
    """,
    """
    key_prefix "" { policy = "read" } key_prefix "cfg/s" { policy = "deny" } operator = "read"
    node_prefix "n" { policy = "read" } service_prefix "" { policy = "read" } service "db" { policy = "deny" }
    """,
)


def of(*values: Any) -> st.SearchStrategy[Any]:
    return st.sampled_from(values)


def rows(type_: Any, **fields: Any) -> st.SearchStrategy[Any]:
    """Builds `type_`. A tuple lists the choices for a field, and a plain value is the only choice."""

    def strategy(value: Any) -> st.SearchStrategy[Any]:
        if isinstance(value, st.SearchStrategy):
            return value
        return of(*value) if isinstance(value, tuple) else st.just(value)

    return st.builds(type_, **{name: strategy(value) for name, value in fields.items()})


def some(items: st.SearchStrategy[Any], most: int = 1) -> st.SearchStrategy[list[Any]]:
    return st.lists(items, min_size=1, max_size=most)


def proxy(name: str, target: str, service_id: str) -> c.NodeService:
    config = c.ConnectProxyConfig(destination_service_name=target)
    return c.NodeService(kind=c.CONNECT_PROXY, id=service_id, service=name, proxy=config)


def _with_check(check: c.HealthCheck) -> c.RegisterRequest:
    return c.RegisterRequest(node=check.node, skip_node_update=True, check=check)


# fmt: off
_NODES = ("n1", "n2", "N1")
_NAMES = ("web", "db", "Web")
_TEXTS = ("a", "b", "c")
_INSTANCES = ("s1", "s2", "s3")
_CHECK_IDS = ("c1", "c2")
_NODE = {"node": _NODES, "id": ("", *IDS), "address": ("10.0.0.1", "10.0.0.2")}
_META = (None, {"zone": "a"})
_SERVICES = st.one_of(
    rows(c.NodeService, id=_INSTANCES, service=_NAMES, tags=(None, ["v1"]), address=("", "10.1.1.1"),
         connect=(c.ServiceConnect(), c.ServiceConnect(native=True))),
    rows(proxy, name=("proxy", "proxy2"), target=_NAMES, service_id=_INSTANCES),
    rows(c.NodeService, id=_INSTANCES, service=("gw", "gw2"),
         kind=(c.TERMINATING_GATEWAY, c.INGRESS_GATEWAY, c.MESH_GATEWAY)),
)
_CHECKS = rows(c.HealthCheck, node=_NODES, check_id=_CHECK_IDS, name="up", status=(c.PASSING, c.CRITICAL),
               service_id=("", *_INSTANCES), type=("", "ttl"))
_ENTRIES = rows(kv.DirEntry, key=KEYS, flags=(0, 1, 2), session=IDS)
_OPERATIONS = st.one_of(
    rows(txn.TxnOp, kv=rows(txn.TxnKVOp, verb=("set", "delete", "delete-tree"), dir_ent=_ENTRIES)),
    rows(txn.TxnOp, node=rows(txn.TxnNodeOp, verb=("set", "delete"), node=rows(c.Node, meta=_META, **_NODE))),
    rows(txn.TxnOp, service=rows(txn.TxnServiceOp, verb=("set", "delete"), node=_NODES, service=_SERVICES)),
    rows(txn.TxnOp, check=rows(txn.TxnCheckOp, verb=("set", "delete"), check=_CHECKS)),
)
_PROTOCOLS = ("tcp", "http")
_LINKED = ("web", "db", "*")
_UPSERTS = (k.UPSERT, k.UPSERT, k.DELETE)
_CONFIG = st.one_of(
    rows(k.ServiceConfigEntry, kind=k.SERVICE_DEFAULTS, name=_NAMES, protocol=_PROTOCOLS),
    rows(k.ProxyConfigEntry, kind=k.PROXY_DEFAULTS, name="global", config=rows(dict, protocol=_PROTOCOLS)),
    rows(k.ServiceResolverConfigEntry, kind=k.SERVICE_RESOLVER, name=_NAMES,
         redirect=(None, k.ServiceResolverRedirect(service="db"))),
    rows(k.TerminatingGatewayConfigEntry, kind=k.TERMINATING_GATEWAY, name=("gw", "gw2"),
         services=some(rows(k.LinkedService, name=_LINKED), 2)),
    rows(k.IngressGatewayConfigEntry, kind=k.INGRESS_GATEWAY, name=("gw", "gw2"),
         listeners=some(rows(k.IngressListener, port=(80, 81), protocol=_PROTOCOLS,
                             services=some(rows(k.IngressService, name=_LINKED))))),
)
_ACTIONS = (intention.ALLOW, intention.DENY)
_LINKS = st.lists(rows(t.ACLLink, id=IDS), max_size=2)
_GATEWAYS = (None, [c.CheckServiceNode(c.Node(node="n1"), c.NodeService(service="gw"))])

REQUESTS: dict[Type, st.SearchStrategy[Any]] = {
    Type.REGISTER: st.one_of(
        rows(c.RegisterRequest, node=_NODES, skip_node_update=True, service=_SERVICES),
        rows(c.RegisterRequest, node_meta=_META, service=st.none() | _SERVICES, **_NODE),
        _CHECKS.map(_with_check),
    ),
    Type.DEREGISTER: rows(c.DeregisterRequest, node=_NODES, service_id=("", "", *_INSTANCES),
                          check_id=("", *_CHECK_IDS)),
    Type.TXN: rows(txn.TxnRequest, ops=some(_OPERATIONS, 3)),
    Type.KVS: st.one_of(
        rows(kv.KVSRequest, op=kv.KV_SET, dir_ent=_ENTRIES),
        rows(kv.KVSRequest, op=(kv.KV_DELETE, kv.KV_LOCK, kv.KV_UNLOCK, kv.KV_CAS), dir_ent=_ENTRIES),
        rows(kv.KVSRequest, op=kv.KV_DELETE_TREE, dir_ent=rows(kv.DirEntry, key=TREES)),
    ),
    Type.TOMBSTONE: rows(kv.TombstoneRequest, op="reap", reap_index=st.integers(20, 120)),
    Type.SESSION: rows(
        session.SessionRequest, op=("create", "create", "destroy"),
        session=rows(session.Session, id=IDS, node=_NODES, behavior=("release", "delete"),
                     node_checks=(None, ["c1"]))),
    Type.COORDINATE_BATCH_UPDATE: some(rows(
        coordinate.NodeCoordinate, node=_NODES,
        coord=rows(coordinate.Coordinate, vec=([0.0] * 8, [1.0] * 8))), 2),
    Type.PREPARED_QUERY: rows(
        prepared_query.PreparedQueryRequest, op=("create", "update", "delete"),
        query=rows(prepared_query.PreparedQuery, id=IDS, name=("", "a", "b"), session=("", IDS[0]),
                   service=rows(prepared_query.ServiceQuery, service=_NAMES))),
    Type.INTENTION: rows(
        intention.IntentionRequest, op=("create", "update", "delete"),
        intention=rows(intention.Intention, id=IDS, source_name=_LINKED, destination_name=_LINKED,
                       source_namespace="default", destination_namespace="default", action=_ACTIONS)),
    Type.SERVICE_INTENTIONS: rows(
        ConfigEntryRequest, op=_UPSERTS, datacenter="dc1",
        entry=rows(k.ServiceIntentionsConfigEntry, kind=k.SERVICE_INTENTIONS, name=_LINKED,
                   sources=some(rows(k.SourceIntention, name=_LINKED, action=_ACTIONS)))),
    Type.CONFIG_ENTRY: rows(ConfigEntryRequest, op=_UPSERTS, datacenter="dc1", entry=_CONFIG),
    Type.CONNECT_CA: rows(
        ca.CARequest, op=(ca.CA_SET_CONFIG, ca.CA_SET_ROOTS, ca.CA_SET_ROOTS_AND_CONFIG),
        config=rows(ca.CAConfiguration, cluster_id=IDS, provider="consul"),
        roots=some(rows(ca.CARoot, id=_TEXTS, active=True))),
    Type.FEDERATION_STATE: rows(
        federation.FederationStateRequest, op=_UPSERTS,
        state=rows(federation.FederationState, datacenter=("dc1", "dc2"), mesh_gateways=_GATEWAYS)),
    Type.ACL: rows(r.ACLRequest, op=("set", "delete"),
                   acl=rows(ACL, id="legacy", name=_TEXTS, type="client")),
    Type.ACL_TOKEN_SET: rows(r.ACLTokenBatchSetRequest, allow_missing_links=True, tokens=some(
        rows(t.ACLToken, accessor_id=IDS[0], secret_id="restricted", policies=_LINKS, roles=_LINKS))),
    Type.ACL_TOKEN_DELETE: rows(r.ACLTokenBatchDeleteRequest, token_ids=some(of(*IDS))),
    Type.ACL_POLICY_SET: rows(r.ACLPolicyBatchSetRequest, policies=some(
        rows(t.ACLPolicy, id=IDS, name=_TEXTS, rules=RULES))),
    Type.ACL_POLICY_DELETE: rows(r.ACLPolicyBatchDeleteRequest, policy_ids=some(of(*IDS))),
    Type.ACL_ROLE_SET: rows(r.ACLRoleBatchSetRequest, allow_missing_links=True, roles=some(
        rows(t.ACLRole, id=IDS, name=_TEXTS, policies=_LINKS))),
    Type.ACL_ROLE_DELETE: rows(r.ACLRoleBatchDeleteRequest, role_ids=some(of(*IDS))),
    Type.ACL_AUTH_METHOD_SET: rows(r.ACLAuthMethodBatchSetRequest, auth_methods=some(
        rows(t.ACLAuthMethod, name="a", type="jwt", description=_TEXTS))),
    Type.ACL_AUTH_METHOD_DELETE: rows(r.ACLAuthMethodBatchDeleteRequest, auth_method_names=["a"]),
    Type.ACL_BINDING_RULE_SET: rows(r.ACLBindingRuleBatchSetRequest, binding_rules=some(
        rows(t.ACLBindingRule, id=IDS, auth_method="a", description=_TEXTS))),
    Type.ACL_BINDING_RULE_DELETE: rows(r.ACLBindingRuleBatchDeleteRequest, binding_rule_ids=some(of(*IDS))),
}
# fmt: on


def commands(*types: Type) -> st.SearchStrategy[Command]:
    return st.one_of(st.tuples(st.just(type_), REQUESTS[type_]) for type_ in types)
