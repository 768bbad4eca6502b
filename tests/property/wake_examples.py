"""Hand-written commands: a state with rows for every query, and the changes that once woke nobody."""

from typing import Any

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.catalog import coordinate
from proconsul.domain.catalog import types as c
from proconsul.domain.federation import states as federation
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.kv import session
from proconsul.domain.kv import types as kv
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.leaf_holders import LEAF_HOLDERS, LeafHolder
from proconsul.domain.mesh.config_entries import kinds as k
from proconsul.domain.mesh.config_entries.destination import DestinationConfig
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as intention
from proconsul.domain.mesh.virtual_ips import ENABLED
from proconsul.domain.queries import types as prepared_query
from proconsul.domain.system_metadata import SystemMetadataEntry
from tests.property.wake_commands import IDS, KEYS, RULES, Command, proxy
from tests.property.wake_peers import CATALOG_COMMANDS, ESTABLISHED, imported


def _key(op: str, key: str) -> Command:
    return Type.KVS, kv.KVSRequest(op=op, dir_ent=kv.DirEntry(key=key))


def _register(node: str, zone: str = "a", **fields: Any) -> Command:
    node_id = IDS[0] if node == "n1" else ""
    return Type.REGISTER, c.RegisterRequest(
        node=node, id=node_id, address="10.0.0.1", node_meta={"zone": zone}, **fields
    )


def _service(node: str, service_id: str, name: str, kind: str = "") -> Command:
    return _register(node, service=c.NodeService(id=service_id, service=name, kind=kind))


def _check(service_id: str, **fields: Any) -> Command:
    return _register(
        "n1", check=c.HealthCheck("n1", "c1", "up", c.PASSING, service_id=service_id, **fields)
    )


def _deregister(node: str, service_id: str = "") -> Command:
    return Type.DEREGISTER, c.DeregisterRequest(node=node, service_id=service_id)


def _entry(entry: k.ConfigEntry, op: str = k.UPSERT) -> Command:
    return Type.CONFIG_ENTRY, ConfigEntryRequest(op=op, datacenter="dc1", entry=entry)


def _policy(name: str, rules: str = "", policy_id: str = IDS[1]) -> Command:
    return Type.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest(
        [t.ACLPolicy(id=policy_id, name=name, rules=rules)]
    )


# fmt: off
_TERMINATING = k.TerminatingGatewayConfigEntry(
    kind=k.TERMINATING_GATEWAY, name="gw", services=[k.LinkedService(name="web")])
_INGRESS = k.IngressGatewayConfigEntry(
    kind=k.INGRESS_GATEWAY, name="gw2", listeners=[k.IngressListener(80, "tcp", [k.IngressService("web")])])
_GATEWAY = _service("n2", "s3", "gw", c.TERMINATING_GATEWAY)
_HOLDER = Membership.of(ListedMachine("dc1", "n3", "key", "id", ("client",))).encode() | {
    LEAF_HOLDERS.key("id"): LEAF_HOLDERS.encode(LeafHolder("id", "n3", 1 << 32))}

FILLED: list[Command] = [
    *(_key(kv.KV_SET, key) for key in reversed(KEYS)),
    _service("n1", "s1", "web"), _service("n1", "s2", "db"), _service("n2", "s1", "web"), _check("s1"),
    _register("n1", service=proxy("proxy", "web", "s3")), _service("n2", "s2", "gw2", c.INGRESS_GATEWAY),
    _entry(_TERMINATING), _entry(_INGRESS), _policy("b"),
    _entry(k.ServiceConfigEntry(kind=k.SERVICE_DEFAULTS, name="web", protocol="tcp")),
    (Type.SESSION, session.SessionRequest(op="create", session=session.Session(id=IDS[0], node="n1"))),
    (Type.COORDINATE_BATCH_UPDATE, [coordinate.NodeCoordinate("n1", "", coordinate.Coordinate([0.0] * 8))]),
    (Type.PREPARED_QUERY, prepared_query.PreparedQueryRequest(
        op="create", query=prepared_query.PreparedQuery(id=IDS[0], name="a", session=IDS[0]))),
    (Type.INTENTION, intention.IntentionRequest(op="create", intention=intention.Intention(
        IDS[0], "", "default", "db", "default", "web", action="allow"))),
    (Type.RECORD, SystemMetadataEntry(ENABLED, "true")),
    _entry(k.ServiceConfigEntry(kind=k.SERVICE_DEFAULTS, name="web", protocol="tcp")),
    (Type.CONNECT_CA, ca.CARequest(
        op=ca.CA_SET_CONFIG, config=ca.CAConfiguration(cluster_id=IDS[1], provider="consul"))),
    (Type.FEDERATION_STATE, federation.FederationStateRequest(op="upsert", state=federation.FederationState(
        "dc2", [c.CheckServiceNode(c.Node(node="n1"), c.NodeService(service="gw"))]))),
    (Type.ACL, r.ACLRequest(op="set", acl=ACL(id="legacy", type="client"))),
    (Type.ACL_ROLE_SET, r.ACLRoleBatchSetRequest([t.ACLRole(IDS[0], "a", policies=[t.ACLLink(IDS[1])])])),
    (Type.ACL_AUTH_METHOD_SET, r.ACLAuthMethodBatchSetRequest([t.ACLAuthMethod("a", "jwt")])),
    (Type.ACL_BINDING_RULE_SET, r.ACLBindingRuleBatchSetRequest([t.ACLBindingRule(IDS[0], auth_method="a")])),
]
PEERED = [*ESTABLISHED, *(imported(command) for command in FILLED if command[0] in CATALOG_COMMANDS)]
"""Follows `FILLED`, and gives a peer the same catalog."""
CHANGES: dict[str, list[Command]] = {
    "a service moves behind a gateway": [_GATEWAY, _entry(k.ServiceConfigEntry(
        kind=k.SERVICE_DEFAULTS, name="web", destination=DestinationConfig(["192.0.2.1"], 443)))],
    "the node of a leaf's holder comes, moves and leaves": [
        *((Type.RECORD, SystemMetadataEntry(*row)) for row in _HOLDER.items()), _register("n3"),
        (Type.REGISTER, c.RegisterRequest(node="n3", address="10.0.0.3")), _deregister("n3")],
    "a tree around a readable prefix is deleted": [_key(kv.KV_DELETE_TREE, "cfg/app")],
    "a tree around a tombstone is deleted": [_key(kv.KV_DELETE, "cfg/app/a"), _key(kv.KV_DELETE_TREE, "c")],
    "all keys are deleted": [_key(kv.KV_DELETE, "cfg/app/a"), _key(kv.KV_DELETE_TREE, "")],
    "a node is deleted": [_deregister("n1")],
    "a node leaves a filter": [_register("n1", zone="b")],
    "an instance is renamed": [_service("n1", "s1", "db")],
    "an instance changes its kind": [_service("n1", "s1", "web", c.MESH_GATEWAY)],
    "a spelling comes and goes": [_service("n2", "s3", "Web"), _deregister("n2", "s3")],
    "a check gets a readable spelling": [_service("n1", "s1", "Web"), _check("s1")],
    "a check moves to another service": [_check("s2")],
    "a check changes its type": [_check("s1", type="ttl")],
    "a proxy changes its destination": [_register("n1", service=proxy("proxy", "db", "s3"))],
    "one of two proxies goes": [_register("n2", service=proxy("p2", "web", "s3")), _deregister("n2", "s3")],
    "a terminating gateway comes and goes": [_GATEWAY, _deregister("n2", "s3")],
    "gateways lose their services": [_GATEWAY, _entry(_TERMINATING, k.DELETE), _entry(_INGRESS, k.DELETE)],
    "the policy of the token changes": [_policy("c", RULES[2], IDS[0])],
    "the token is deleted": [(Type.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest([IDS[0]]))],
}
"""Each list of commands starts from `FILLED`."""
# fmt: on
