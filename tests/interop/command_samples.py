"""Valid requests of every command type, which `command_mutations` changes field by field.

They name the same few rows, so that mutated commands collide with the state and with each other.
"""

from typing import Any, NamedTuple

from proconsul.domain.acl.builtin import CURRENT_RULES
from proconsul.domain.log.messages import MessageType as M
from proconsul.wire.gotime import encode_time

ID = "abcdef01-0000-4000-8000-00000000000a"
OTHER_ID = "abcdef01-0000-4000-8000-00000000000b"


class Sample(NamedTuple):
    """A request as msgpack has it, and the ways in which it reaches the log."""

    command: M | None
    """None if it is only the request of an RPC."""
    body: Any
    rpc: str = ""
    http: str = ""
    """Method, path, and the field of `body` that is sent, if not all of it."""


NODE = {"Node": "izmir", "Address": "127.0.0.9", "ID": ID}
SERVICE = {"ID": "api", "Service": "api", "Tags": ["mini"], "Port": 80}
_UPSTREAM = {"DestinationName": "redis", "LocalBindPort": 1}
_PROXY = {
    "Kind": "connect-proxy", "ID": "api-proxy", "Service": "api-proxy", "Port": 81,
    "Proxy": {"DestinationServiceName": "api", "Upstreams": [_UPSTREAM]},
}  # fmt: skip
CHECK = {"Node": "izmir", "CheckID": "ping", "Status": "passing", "ServiceID": "api"}
_NODE_CHECK = {"Node": "izmir", "CheckID": "serfHealth", "Status": "passing"}
_KEY = {"Key": "dir/item", "Value": "dGVzdA==", "Session": ID}
_SESSION = {"ID": ID, "Node": "izmir", "NodeChecks": ["ping"]}
_QUERY = {"ID": ID, "Name": "find", "Session": ID, "Service": {"Service": "api"}}
_TEMPLATE = {
    "ID": OTHER_ID, "Name": "prefix", "Template": {"Type": "name_prefix_match", "Regexp": "^(.*)$"},
    "Service": {"Service": "${match(1)}"},
}  # fmt: skip
_INTENTION = {
    "ID": ID, "SourceNS": "default", "SourceName": "api", "DestinationNS": "default",
    "DestinationName": "redis", "SourceType": "consul", "Action": "deny",
}  # fmt: skip
_RULES = 'key "a" { policy = "read" }'
_POLICY = {"ID": ID, "Name": "policy", "Rules": _RULES, "Hash": "aGFzaA=="}
_ROLE = {"Hash": "aGFzaA==", "ID": ID, "Name": "admin", "Policies": [{"ID": ID}]}
_TOKEN = {"AccessorID": ID, "SecretID": OTHER_ID}
_LOGIN = {
    **_TOKEN,
    "Policies": [{"ID": ID}],
    "Roles": [{"ID": ID}],
    "AuthMethod": "login",
    "Local": True,
}
_BINDING_RULE = {"ID": ID, "AuthMethod": "login", "BindType": "role"}
_LEGACY = {"ID": "antique", "Type": "client", "Rules": _RULES}
_COORDINATE = {"Node": "izmir", "Coord": {"Vec": [0.5] * 8, "Error": 1.5}}
_STATE = {
    "Datacenter": "asia",
    "MeshGateways": [{"Node": NODE, "Service": SERVICE, "Checks": [CHECK]}],
}
_CA_CONFIG = {
    "Provider": "consul",
    "Config": {"LeafCertTTL": "72h", "IntermediateCertTTL": "8760h"},
}
_CA = {
    "Roots": [{"ID": "first", "Active": True}],
    "Config": _CA_CONFIG,
    "ProviderState": {"ID": "first"},
}
_ROUTE = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"Service": "redis"}}
_LISTENER = {"Port": 80, "Protocol": "http", "Services": [{"Name": "api"}]}
_ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {"Kind": "service-defaults", "Name": "api", "Protocol": "http"},
    {"Kind": "service-resolver", "Name": "api", "Subsets": {"mini": {}},
     "Failover": {"*": {"Service": "redis"}}},
    {"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 100.0, "ServiceSubset": "mini"}]},
    {"Kind": "service-router", "Name": "api", "Routes": [_ROUTE]},
    {"Kind": "ingress-gateway", "Name": "in", "Listeners": [_LISTENER]},
    {"Kind": "terminating-gateway", "Name": "exit", "Services": [{"Name": "api"}, {"Name": "*"}]},
)  # fmt: skip
_KV_VERBS = ("set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree")
_CATALOG_VERBS = ("get", "set", "cas", "delete", "delete-cas")


def _register(**fields: Any) -> Sample:
    return Sample(M.REGISTER, NODE | fields, "Catalog.Register", "PUT /v1/catalog/register")


def _transaction(**op: Any) -> Sample:
    """Returns a transaction whose second operation shows whether it was committed."""
    witness = {"KV": {"Verb": "set", "DirEnt": {"Key": f"witness/{op}"[:50]}}}
    return Sample(M.TXN, {"Ops": [op, witness]}, "Txn.Apply", "PUT /v1/txn Ops")


def _new(row: dict[str, Any]) -> dict[str, Any]:
    return row | {"ID": ""}


SETUP = (
    _register(Service=SERVICE, Check=CHECK),
    _register(Service=_PROXY, Checks=[_NODE_CHECK]),
    Sample(M.SESSION, {"Op": "create", "Session": _SESSION}, "Session.Apply",
           "PUT /v1/session/create Session"),
    Sample(M.KVS, {"Op": "lock", "DirEnt": _KEY}, "KVS.Apply"),
    Sample(M.COORDINATE_BATCH_UPDATE, [_COORDINATE]),
    Sample(M.PREPARED_QUERY, {"Op": "update", "Query": _QUERY}, "PreparedQuery.Apply"),
    Sample(M.PREPARED_QUERY, {"Op": "create", "Query": _TEMPLATE}),
    Sample(M.INTENTION, {"Op": "update", "Intention": _INTENTION}, "Intention.Apply"),
    Sample(M.AUTOPILOT, {"Config": {"MaxTrailingLogs": 250}}, "Operator.AutopilotSetConfiguration",
           "PUT /v1/operator/autopilot/configuration Config"),
    Sample(M.ACL_POLICY_SET, {"Policies": [_POLICY]}),
    Sample(M.ACL_ROLE_SET, {"Roles": [_ROLE]}),
    Sample(M.ACL_AUTH_METHOD_SET, {"AuthMethods": [{"Name": "login", "Type": "jwt"}]}),
    Sample(M.ACL_BINDING_RULE_SET, {"BindingRules": [_BINDING_RULE]}),
    Sample(M.ACL_TOKEN_SET, {"Tokens": [_LOGIN]}),
    Sample(M.ACL, {"Op": "set", "ACL": _LEGACY}, "ACL.Apply", "PUT /v1/acl/create ACL"),
    Sample(M.FEDERATION_STATE, {"Op": "upsert", "State": _STATE}, "FederationState.Apply"),
    *(Sample(M.CONFIG_ENTRY, {"Op": "upsert", "Entry": entry}, "ConfigEntry.Apply", "PUT /v1/config Entry")
      for entry in _ENTRIES),
)  # fmt: skip
"""These commands build, in this order, the state that the others refer to."""

SAMPLES = (
    *SETUP,
    _register(Service=SERVICE, SkipNodeUpdate=True),
    *(Sample(M.DEREGISTER, {"Node": "izmir", **part}, "Catalog.Deregister", "PUT /v1/catalog/deregister")
      for part in ({}, {"ServiceID": "api"}, {"CheckID": "ping"})),
    *(Sample(M.KVS, {"Op": verb, "DirEnt": _KEY}, "KVS.Apply") for verb in _KV_VERBS),
    *(_transaction(KV={"Verb": verb, "DirEnt": _KEY})
      for verb in (*_KV_VERBS, "get", "get-tree", "check-session", "check-index", "check-not-exists")),
    *(_transaction(Node={"Verb": verb, "Node": NODE}) for verb in _CATALOG_VERBS),
    *(_transaction(Service={"Verb": verb, "Node": "izmir", "Service": SERVICE}) for verb in _CATALOG_VERBS),
    *(_transaction(Check={"Verb": verb, "Check": CHECK}) for verb in _CATALOG_VERBS),
    _transaction(Check={"Verb": "cas", "Check": CHECK | {"CheckID": "first"}}),
    _transaction(KV={"Verb": "get-or-empty", "DirEnt": _KEY}),
    _transaction(Session={"Verb": "delete", "Session": _SESSION}),
    _transaction(Intention={"Op": "update", "Intention": _INTENTION}),
    Sample(M.SESSION, {"Op": "destroy", "Session": _SESSION}, "Session.Apply"),
    Sample(M.TOMBSTONE, {"Op": "reap", "ReapIndex": 1 << 40}),
    Sample(M.PREPARED_QUERY, {"Op": "delete", "Query": _QUERY}, "PreparedQuery.Apply"),
    Sample(M.INTENTION, {"Op": "delete", "Intention": _INTENTION}, "Intention.Apply"),
    Sample(M.FEDERATION_STATE, {"Op": "delete", "State": {"Datacenter": "asia"}}, "FederationState.Apply"),
    *(Sample(M.CONFIG_ENTRY, {"Op": "delete", "Entry": entry}, "ConfigEntry.Delete") for entry in _ENTRIES),
    Sample(M.CONFIG_ENTRY, {"Op": "upsert-cas", "Entry": _ENTRIES[1]}, "ConfigEntry.Apply"),
    *(Sample(M.CONNECT_CA, {"Op": op, **_CA}) for op in (
        "set-config", "set-roots", "set-roots-config", "set-provider-state", "delete-provider-state",
        "increment-provider-serial")),
    Sample(M.CONNECT_CA_LEAF, {"Op": "increment-index"}),
    *(Sample(M.ACL, {"Op": op, "ACL": _LEGACY}, "ACL.Apply")
      for op in ("delete", "force-set", "bootstrap-init", "bootstrap-now")),
    Sample(M.ACL_BOOTSTRAP, {"Token": _TOKEN}),
    Sample(M.ACL_TOKEN_DELETE, {"TokenIDs": [ID]}),
    Sample(M.ACL_POLICY_DELETE, {"PolicyIDs": [ID]}),
    Sample(M.ACL_ROLE_DELETE, {"RoleIDs": [ID]}),
    Sample(M.ACL_BINDING_RULE_DELETE, {"BindingRuleIDs": [ID]}),
    Sample(M.ACL_AUTH_METHOD_DELETE, {"AuthMethodNames": ["login"]}),
    Sample(None, _COORDINATE, "Coordinate.Update", "PUT /v1/coordinate/update"),
    *(Sample(None, {"Op": "create", "Query": _new(query)}, "PreparedQuery.Apply", "POST /v1/query Query")
      for query in (_QUERY, _TEMPLATE)),
    Sample(None, {"Op": "create", "Intention": _new(_INTENTION)}, "Intention.Apply",
           "POST /v1/connect/intentions Intention"),
    Sample(None, {"Config": _CA_CONFIG}, "ConnectCA.ConfigurationSet",
           "PUT /v1/connect/ca/configuration Config"),
    Sample(None, {"ACLToken": _TOKEN}, "ACL.TokenSet"),
    Sample(None, {"ACLToken": {"Policies": [{"ID": ID}]}, "Create": True}, "ACL.TokenSet",
           "PUT /v1/acl/token ACLToken"),
    Sample(None, {"Policy": _POLICY}, "ACL.PolicySet", f"PUT /v1/acl/policy/{ID} Policy"),
    Sample(None, {"Role": _ROLE}, "ACL.RoleSet", f"PUT /v1/acl/role/{ID} Role"),
    Sample(None, {"TokenID": ID}, "ACL.TokenDelete"),
    Sample(None, {"PolicyID": ID}, "ACL.PolicyDelete"),
    Sample(None, {"RoleID": ID}, "ACL.RoleDelete"),
)  # fmt: skip

# -- what Consul 1.16 adds


def _entry(op: str, entry: dict[str, Any]) -> Sample:
    body = {"Op": op, "Entry": entry}
    if op.startswith("delete"):
        return Sample(M.CONFIG_ENTRY, body, "ConfigEntry.Delete")
    return Sample(M.CONFIG_ENTRY, body, "ConfigEntry.Apply", "PUT /v1/config Entry")


def _metadata(op: str, key: str, value: str = "true") -> Sample:
    return Sample(M.SYSTEM_METADATA, {"Op": op, "Entry": {"Key": key, "Value": value}})


_FLAGS = (
    _metadata("upsert", "virtual-ips"),
    _metadata("upsert", "virtual-ips-term-gateway"),
    _metadata("upsert", "intention-format", "config-entry"),
)
_SOURCE = {"Name": "api", "Action": "deny", "Type": "consul"}
_PERMISSION = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
_CURRENT_ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": "mesh", "Name": "mesh", "AllowEnablingPermissiveMutualTLS": True},
    {"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": {"Local": {"Filename": "/keys"}}},
    {"Kind": "service-intentions", "Name": "redis", "Sources": [_SOURCE]},
    {"Kind": "service-intentions", "Name": "api", "JWT": {"Providers": [{"Name": "login"}]},
     "Sources": [{"Name": "redis", "Permissions": [_PERMISSION]}]},
    {"Kind": "service-defaults", "Name": "billing", "Destination": {"Addresses": ["a.example"], "Port": 443}},
    {"Kind": "service-defaults", "Name": "native", "MutualTLSMode": "permissive"},
    {"Kind": "ingress-gateway", "Name": "wide", "Listeners": [_LISTENER | {"Services": [{"Name": "*"}]}]},
    {"Kind": "terminating-gateway", "Name": "exit", "Services": [{"Name": "billing"}, {"Name": "native"}]},
    {"Kind": "service-resolver", "Name": "redis", "Failover": {"*": {"Targets": [{"Service": "api"}]}}},
)  # fmt: skip
_MESH_SERVICES: tuple[dict[str, Any], ...] = (
    {"ID": "native", "Service": "native", "Port": 82, "Connect": {"Native": True}},
    {"ID": "exit", "Service": "exit", "Port": 83, "Kind": "terminating-gateway"},
    {"ID": "mail", "Service": "mail", "Port": 84},
    _PROXY | {"ID": "mail-proxy", "Service": "mail-proxy", "Proxy": {"DestinationServiceName": "mail"}},
)  # fmt: skip
_MUTATION = {"Destination": {"Name": "redis"}, "Source": {"Name": "api"}, "Value": _SOURCE}

# -- peering

SECRETS = [f"abcdef01-0000-4000-8000-00000000001{digit}" for digit in range(5)]
ACCEPTOR = {"ID": ID, "Name": "east", "Meta": {"a": "b"}}
DIALER = {
    "ID": OTHER_ID, "Name": "india", "PeerID": ID, "PeerServerAddresses": ["127.0.0.9:1"],
    "State": "establishing", "Remote": {"Datacenter": "dc9"},
}  # fmt: skip
_DELETING = {"State": "deleting", "DeletedAt": encode_time(10**18)}
_BUNDLE = {"PeerName": "east", "TrustDomain": "east.consul", "RootPEMs": ["first", "second\n"]}
_STEPS = (
    {"PeeringID": ID, "Generate": {"Secret": SECRETS[0]}},
    {"PeeringID": OTHER_ID, "Dial": {"Secret": SECRETS[1]}},
    {"PeeringID": ID, "Exchange": {"Secret": SECRETS[0], "PendingSecret": SECRETS[2]}},
    {"PeeringID": ID, "Promote": {"Secret": SECRETS[2]}},
    {"PeeringID": ID, "Generate": {"Secret": SECRETS[3]}},
    {"PeeringID": ID, "Exchange": {"Secret": SECRETS[3], "PendingSecret": SECRETS[4]}},
    {"PeeringID": ID, "Promote": {"Secret": SECRETS[4]}},
)


def _exports(*names: str) -> dict[str, Any]:
    services = [{"Name": name, "Consumers": [{"Peer": "east"}]} for name in names]
    return {"Kind": "exported-services", "Name": "default", "Services": services}


def _resolver(name: str, **fields: Any) -> dict[str, Any]:
    return {"Kind": "service-resolver", "Name": name, **fields}


_EXPORT_ENTRIES: tuple[dict[str, Any], ...] = (
    *({"Kind": "service-defaults", "Name": name, "Protocol": "tcp"} for name in ("mail", "smtp")),
    _exports("api", "mail"),
    _exports("*"),
    _exports("smtp"),
    {"Kind": "service-defaults", "Name": "mail", "Protocol": "http"},
    {"Kind": "mesh", "Name": "mesh", "Peering": {"PeerThroughMeshGateways": True}},
    {"Kind": "service-intentions", "Name": "mail", "Sources": [_SOURCE | {"Peer": "east"}]},
    _resolver("mail", Redirect={"Service": "smtp"}),
    _resolver("mail", Failover={"*": {"Targets": [{"Service": "smtp", "Peer": "east"}]}}),
    _resolver("mail", Failover={"*": {"Service": "smtp"}}),
    _resolver("smtp", Redirect={"Service": "smtp", "Peer": "east"}),
    _resolver("smtp", Failover={"*": {"Datacenters": ["asia"]}}),
    _resolver("smtp", DefaultSubset="mini", Subsets={"mini": {}},
              Failover={"*": {"Targets": [{"Peer": "east"}]}}),
    _resolver("cache", Redirect={"Service": "smtp", "Peer": "east"}),
    _resolver("redis", Redirect={"Service": "cache"}),
    _resolver("cache", Redirect={"Datacenter": "asia"}),
)  # fmt: skip
_PEERING_SETUP = (
    Sample(M.PEERING_WRITE, {"Peering": ACCEPTOR, "Secrets": _STEPS[0]}),
    Sample(M.PEERING_WRITE, {"Peering": DIALER, "Secrets": _STEPS[1]}),
    Sample(M.PEERING_TRUST_BUNDLE_WRITE, {"Bundle": _BUNDLE}),
    *(_entry("upsert", entry) for entry in _EXPORT_ENTRIES[:3]),
)
PEERING_SAMPLES = (
    *_PEERING_SETUP[:3],
    *(Sample(M.PEERING_SECRETS_WRITE, step) for step in _STEPS),
    *(Sample(M.PEERING_WRITE, {"Peering": row | change})
      for row in (ACCEPTOR, DIALER) for change in (_DELETING, {"State": "terminated"}, {"Remote": None})),
    *(Sample(M.PEERING_TERMINATE, {"ID": row["ID"]}) for row in (ACCEPTOR, DIALER)),
    *(Sample(M.PEERING_DELETE, {"Name": row["Name"]}) for row in (ACCEPTOR, DIALER)),
    Sample(M.PEERING_TRUST_BUNDLE_DELETE, {"Name": "east"}),
    *(Sample(M.REGISTER, NODE | {"PeerName": "east", "Service": service}) for service in (SERVICE, _PROXY)),
    Sample(M.REGISTER, NODE | {"PeerName": "east", "Check": CHECK}),
    *(Sample(M.DEREGISTER, {"Node": "izmir", "PeerName": "east", **part})
      for part in ({}, {"ServiceID": "api-proxy"}, {"CheckID": "ping"})),
    *(_transaction(Node={"Verb": verb, "Node": NODE | {"PeerName": "east"}})._replace(rpc="", http="")
      for verb in ("set", "delete")),
    *(_entry(op, entry) for op in ("upsert", "delete") for entry in _EXPORT_ENTRIES),
)  # fmt: skip

CURRENT_SETUP = (
    *_FLAGS,
    *(_register(Service=service) for service in _MESH_SERVICES),
    *(sample for sample in SETUP if sample.command not in (M.ACL, M.INTENTION)),
    *(_entry("upsert", entry) for entry in _CURRENT_ENTRIES[:5]),
    *_PEERING_SETUP,
)
CURRENT_SAMPLES = (
    *SAMPLES,
    *PEERING_SAMPLES,
    *(_register(Service=service) for service in _MESH_SERVICES),
    *(Sample(M.DEREGISTER, {"Node": "izmir", "ServiceID": service["ID"]}, "Catalog.Deregister")
      for service in (_PROXY, *_MESH_SERVICES)),
    *(_entry(op, entry) for op in ("upsert", "delete") for entry in _CURRENT_ENTRIES),
    *(_entry(op, _ENTRIES[1]) for op in ("delete-cas", "upsert-with-status-cas")),
    *(_metadata(op, "item") for op in ("upsert", "delete")),
    *(Sample(M.INTENTION, {"Op": op, "Intention": {}, "Mutation": _MUTATION}) for op in ("upsert", "delete")),
    *(Sample(M.UPDATE_VIRTUAL_IP, {"Service": {"ServiceName": {"Name": name}}, "ManualIPs": ["10.0.0.1"]})
      for name in ("api", "native")),
    *(Sample(M.ACL_POLICY_SET, {"Policies": [_POLICY | {"ID": id_, "Name": id_, "Rules": rules}]})
      for id_, rules in CURRENT_RULES.items()),
    Sample(M.ACL_POLICY_DELETE, {"PolicyIDs": list(CURRENT_RULES)}),
    Sample(None, {"Service": "api", "ManualVIPs": ["10.0.0.1"]}, "Internal.AssignManualServiceVIPs"),
    Sample(None, {"Op": "upsert", "Intention": _new(_INTENTION)}, "Intention.Apply"),
)  # fmt: skip
