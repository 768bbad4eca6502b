"""HTTP requests that make a client agent call the RPCs of its servers."""

from typing import Any

from tests.current.roles_support import fixed_id

type Step = tuple[str, str, Any]
"""The method, the path after /v1/, and the body."""

ACCESSOR = fixed_id("accessor")
UNKNOWN = fixed_id("unknown")
_LIMITS = {"Limits": {"MaxConnections": 7}, "PassiveHealthCheck": {"MaxFailures": 3}}
_OVERRIDE = {"Name": "db", "ConnectTimeoutMs": 900, "MeshGateway": {"Mode": "remote"}}
_HASHED = {"Policy": "maglev", "HashPolicies": [{"Field": "header", "FieldValue": "x-user"}]}
_OPEN = [{"Action": "allow", "HTTP": {"PathPrefix": "/open"}}]


def _entry(kind: str, name: str, **fields: Any) -> dict[str, Any]:
    return {"Kind": kind, "Name": name, **fields}


ENTRIES = [
    _entry("proxy-defaults", "global", Config={"protocol": "http"}, MeshGateway={"Mode": "local"}),
    _entry(
        "service-defaults",
        "db",
        Protocol="tcp",
        Meta={"a": "b"},
        TransparentProxy={"DialedDirectly": True},
    ),
    _entry(
        "service-defaults",
        "web",
        Protocol="http",
        UpstreamConfig={"Defaults": _LIMITS, "Overrides": [_OVERRIDE]},
    ),
    _entry("service-defaults", "outside", Destination={"Addresses": ["192.0.2.1"], "Port": 443}),
    _entry(
        "service-resolver",
        "api",
        DefaultSubset="v1",
        ConnectTimeout="3s",
        LoadBalancer=_HASHED,
        Subsets={"v1": {"Filter": "Service.Meta.v == 1"}, "v2": {"OnlyPassing": True}},
        Failover={"*": {"Targets": [{"Datacenter": "dc2"}, {"Service": "web"}]}},
    ),
    _entry("service-resolver", "moved", Redirect={"Service": "web", "Datacenter": "dc2"}),
    _entry(
        "service-splitter", "api", Splits=[{"Weight": 90}, {"Weight": 10, "ServiceSubset": "v2"}]
    ),
    _entry(
        "service-router",
        "shop",
        Routes=[{"Match": {"HTTP": {"PathExact": "/a"}}, "Destination": {"Service": "api"}}],
    ),
    _entry("terminating-gateway", "exit", Services=[{"Name": "db"}, {"Name": "outside"}]),
    _entry(
        "ingress-gateway",
        "door",
        Listeners=[{"Port": 80, "Protocol": "http", "Services": [{"Name": "web"}]}],
    ),
    _entry("service-intentions", "db", Sources=[{"Name": "web", "Action": "allow"}]),
    _entry("service-intentions", "web", Sources=[{"Name": "door", "Permissions": _OPEN}]),
    {"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": True}},
]
_UPSTREAMS = [{"DestinationName": name, "LocalBindPort": len(name)} for name in ("db", "shop")]
PROXY = {"DestinationServiceName": "web", "DestinationServiceID": "web", "Upstreams": _UPSTREAMS}
_NODE = {"Node": "ext", "Address": "10.0.0.1", "NodeMeta": {"zone": "a"}}
_SERVICES = [
    {"Service": "db", "Port": 5432, "Tags": ["v1"]},
    {"Service": "web", "Port": 80},
    {"Service": "web-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": PROXY},
    {"Service": "exit", "Kind": "terminating-gateway", "Port": 82},
    {"Service": "door", "Kind": "ingress-gateway", "Port": 83},
]
_IDENTITY = {"ServiceIdentities": [{"ServiceName": "web"}], "Roles": [{"Name": "r"}]}

WRITES: list[Step] = [
    *(("PUT", "config", entry) for entry in ENTRIES),
    *(("PUT", "catalog/register", _NODE | {"Service": row}) for row in _SERVICES),
    (
        "PUT",
        "catalog/register",
        _NODE | {"Check": {"Name": "up", "ServiceID": "db", "Status": "warning"}},
    ),
    ("PUT", "catalog/deregister", {"Node": "none"}),
    (
        "PUT",
        "agent/service/register",
        {"Name": "own", "Kind": "connect-proxy", "Port": 84, "Proxy": PROXY},
    ),
    ("PUT", "config?cas=1", _entry("service-defaults", "db")),
    ("PUT", "config", _entry("service-splitter", "db", Splits=[{"Weight": 100}])),
    ("PUT", "config", _entry("service-defaults", "brief")),
    ("DELETE", "config/service-defaults/brief?cas=1", None),
    ("DELETE", "config/service-defaults/brief", None),
    ("PUT", "connect/intentions/exact?source=a&destination=b", {"Action": "deny"}),
    ("PUT", "connect/intentions/exact?source=c&destination=b", {"Action": "allow"}),
    ("DELETE", "connect/intentions/exact?source=c&destination=b", None),
    (
        "POST",
        "connect/intentions",
        {"SourceName": "a", "DestinationName": "old", "Action": "allow"},
    ),
    ("PUT", "kv/a/b?flags=3", "value"),
    ("PUT", "kv/a/b?cas=0", "other"),
    ("DELETE", "kv/none", None),
    ("PUT", "txn", [{"KV": {"Verb": "set", "Key": "a/c", "Value": "YQ=="}}]),
    (
        "PUT",
        "txn",
        [
            {"KV": {"Verb": "get-or-empty", "Key": "none"}},
            {"Node": {"Verb": "get", "Node": {"Node": "ext"}}},
        ],
    ),
    ("PUT", "session/create", {"Name": "s", "TTL": "1h"}),
    ("PUT", f"session/renew/{UNKNOWN}", None),
    (
        "POST",
        "query",
        {
            "Name": "q",
            "Service": {"Service": "db", "Failover": {"Targets": [{"Datacenter": "dc2"}]}},
        },
    ),
    ("PUT", "acl/policy", {"Name": "p", "Rules": 'mesh = "write"\npeering = "read"'}),
    ("PUT", "acl/role", {"Name": "r", "Policies": [{"Name": "p"}]}),
    ("PUT", "acl/token", {"AccessorID": ACCESSOR, **_IDENTITY}),
    ("PUT", f"acl/token/{ACCESSOR}", {"Description": "changed", **_IDENTITY}),
    ("PUT", f"acl/token/{UNKNOWN}/clone", {}),
    *(("DELETE", f"acl/{noun}/{UNKNOWN}", None) for noun in ("token", "policy", "role")),
    ("PUT", "acl/bootstrap", None),
    ("POST", "acl/login", {"AuthMethod": "none", "BearerToken": "x"}),
    ("PUT", "event/fire/deploy", "now"),
    ("PUT", "operator/autopilot/configuration?cas=1", {}),
    ("PUT", "internal/service-virtual-ip", {"Service": "web", "ManualVIPs": ["10.9.9.9"]}),
]

_PATHS = f"""
    status/leader catalog/datacenters catalog/nodes?node-meta=zone:a catalog/services?node-meta=zone:a
    catalog/service/db?tag=v1 catalog/connect/db catalog/node/ext catalog/node-services/ext
    catalog/service/web-proxy?merge-central-config catalog/gateway-services/exit catalog/gateway-services/door
    health/node/ext health/checks/db health/state/warning health/service/db health/service/db?cached
    health/service/db?index=1 health/service/web health/service/db?passing health/connect/db
    health/ingress/web
    health/service/none health/service/db?dc=none health/service/db?filter=Service.Port==1
    kv/a/b kv/a?recurse kv/?keys kv/none session/list session/info/{UNKNOWN} coordinate/node/ext
    query query/q/execute query/q/explain query/none/execute agent/service/own
    config/proxy-defaults/global config/service-defaults config/service-resolver config/service-router
    config/service-splitter config/ingress-gateway config/terminating-gateway config/service-intentions
    config/mesh/mesh config/jwt-provider config/service-defaults/none config/exported-services
    config/api-gateway/none config/http-route config/service-intentions/web
    discovery-chain/db discovery-chain/shop discovery-chain/moved discovery-chain/api?compile-dc=dc3
    connect/intentions connect/intentions/exact?source=a&destination=b
    connect/intentions/exact?source=c&destination=b connect/intentions/match?by=destination&name=web
    connect/intentions/check?source=web&destination=db connect/ca/roots agent/connect/ca/leaf/web
    acl/token/{ACCESSOR} acl/token/{ACCESSOR}?expanded=true acl/token/{UNKNOWN} acl/tokens?servicename=web
    acl/policy/name/p acl/policy/name/none acl/role/name/r acl/role/name/none acl/roles acl/auth-methods
    acl/binding-rules acl/replication operator/raft/configuration operator/autopilot/configuration
    operator/autopilot/health operator/autopilot/state operator/usage?global operator/keyring
    internal/ui/node/ext internal/ui/services internal/ui/gateway-services-nodes/exit
    internal/ui/gateway-intentions/exit internal/ui/service-topology/web?kind=
    internal/federation-states/mesh-gateways
"""
_OVERRIDES = {"OverrideMeshGateway": {"Mode": "remote"}, "OverrideConnectTimeout": "7s"}
READS: list[Step] = [
    *(("GET", path, None) for path in _PATHS.split()),
    ("POST", "discovery-chain/db", _OVERRIDES),
    ("POST", "discovery-chain/shop", {"OverrideProtocol": "tcp"}),
    ("POST", "agent/connect/authorize", {"Target": "db", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/web"}),
    ("POST", "internal/acl/authorize", [{"Resource": "mesh", "Access": "write"}]),
]  # fmt: skip
DNS_NAMES = (
    "db.service",
    "v1.db.service",
    "web.service",
    "none.service",
    "db.connect",
    "ext.node",
    "q.query",
)
