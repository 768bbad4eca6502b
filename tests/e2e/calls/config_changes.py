"""A new value for every field of every config entry. A unit test compares them with the structs.

Each change is applied to the baseline, so it also undoes the previous change of the same entry. None forbids
the calls of the test. `$NAME` stands for the entry's name, `$TWIN` for its twin, and `$TLS` for a directory
of certificates.
"""

import base64
import json
from collections.abc import Collection
from dataclasses import dataclass

from proconsul.pki import certs
from tests.e2e.calls.clients import HOST, URL_PREFIX
from tests.e2e.calls.entries import EXPORTS, LINKED, PEER, Fields, listeners, sources
from tests.e2e.calls.plan import ALL_SERVICES, CANARY, EXTERNAL, SERVICES, SPARE, TWINS
from tests.support.extension_entries import lua, override

LEFT_OUT = {
    r".*(?<!Certificates)\.(Kind|CreateIndex|ModifyIndex|Precedence|ParsedFromCheck|Legacy\w+)"
    r"|[\w-]+\.Name": ("The fields that identify an entry, or that the servers set"),
    r".*\.(Namespace|Partition|Sources\.Type)": (
        "`Namespace`, `Partition` and a source's `Type`, which have one valid value"
    ),
    r".*\.(SamenessGroup|CaCertificateProviderInstance|Defaults\.(Name|Peer))": (
        "The fields that are refused, such as `SamenessGroup`"
    ),
    r".*\.Defaults\.Envoy\w+JSON": (
        "Envoy's JSON as the default of all upstreams, which would give them one port or destination"
    ),
    r"ingress-gateway\.TLS\..*|api-gateway\.TLS\.Enabled|.*\.SDS\..*": (
        "`TLS` of a whole gateway where it forbids plain callers, and `SDS`, which needs a server"
    ),
    r"bound-api-gateway\..*|[\w-]+\.Status\..*": (
        "The statuses and bindings of API gateways, which the leader writes"
    ),
    r"http-route\.Rules\.Services\.Filters\.(JWT|ExtAuthz|\w+Filter)\..*|.*\.Certificates\.SectionName"
    r"|http-route\..*\.Query\.Invert": (
        "The filters that a route's backend cannot have, a query's `Invert` and a certificate's `SectionName`"
    ),
    r"tcp-route\.(Services|Parents)\.Name": (
        "The backend of a TCP route, whose connections end with it, and the gateway of that route"
    ),
    r"[\w-]+-certificate\..*": "The entries of certificates, whose renewals have tests of their own",
    r"datacenter-group\..*|service-intentions\.Sources\.Destination\w+": (
        "The groups of datacenters and the called sites of intentions, which proxies get as ordinary sources"
    ),
    r"devices\..*": "The declared devices, whose changes have tests of their own",
    r"shared-keys\..*": "The entries that share keys, which no proxy reads",
    r"mesh\.SiteDisconnects\..*": "The requests to disconnect, which exist to end calls",
    r"mesh\.Peering\..*": "`PeerThroughMeshGateways`, without which the firewalls separate the peers",
}
"""Patterns of the fields that no change covers, and the text for the documentation."""


@dataclass(frozen=True, slots=True)
class Change:
    title: str
    names: Collection[str]
    fields: Fields
    ours_only: bool = False
    """True if Consul 1.16 lacks a field."""
    redirects: bool = False


def _each(names: Collection[str], *, ours_only: bool = False, **fields: object) -> list[Change]:
    return [Change(name, names, {name: value}, ours_only) for name, value in fields.items()]


HTTP = [name for name, protocol in ALL_SERVICES.items() if protocol != "tcp"]
_HTTP_TWINS = ("api", "ext-rpc")
_CALLERS = ("web", "shop")
_META = {"Meta": {"owner": "operations"}}
_LIMITS = {"MaxConnections": 900, "MaxPendingRequests": 900, "MaxConcurrentRequests": 900}
_PASSIVE = {"PassiveHealthCheck": {
    "Interval": 7_000_000_000, "MaxFailures": 50, "EnforcingConsecutive5xx": 90,
    "MaxEjectionPercent": 40, "BaseEjectionTime": 8_000_000_000,
}}  # fmt: skip
LATER_PASSIVE = {"PassiveHealthCheck": _PASSIVE["PassiveHealthCheck"] | {
    "Consecutive5xx": 60, "ConsecutiveGatewayFailure": 40, "EnforcingConsecutiveGatewayFailure": 90,
}}  # fmt: skip
LATER_LIMITS = _LIMITS | LATER_PASSIVE
"""These have the fields that Consul 1.16 lacks, too."""
_MODIFIERS = {"Add": {"x-added": "1"}, "Set": {"x-set": "1"}, "Remove": ["x-removed"]}
_HEADERS = {"RequestHeaders": _MODIFIERS, "ResponseHeaders": _MODIFIERS}
_TLS = {
    "TLSMinVersion": "TLSv1_2",
    "TLSMaxVersion": "TLSv1_2",
    "CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"],
}
_CURVES = {"ECDHCurves": ["P-256", "X25519"]}
_EXPOSE = {
    "Checks": True,
    "Paths": [
        {"ListenerPort": 9100, "Path": "/metrics", "LocalPathPort": 9101, "Protocol": "http2"}
    ],
}
_EXTENSIONS = [
    lua(ProxyType="connect-proxy") | {"ConsulVersion": ">= 1.16", "EnvoyVersion": ">= 1.26"},
    lua(ProxyType="connect-proxy", Listener="outbound", required=True),
    override("outbound cluster", "/per_connection_buffer_limit_bytes", 65536),
]
"""None is a guard, since a new guard closes connections on purpose."""
_TRANSPARENT = {
    "Mode": "transparent",
    "TransparentProxy": {"OutboundListenerPort": 15002, "DialedDirectly": True},
}
_COMPARISONS = [
    {"Name": "x", "Present": True},
    {"Name": "x", "Exact": "a"},
    {"Name": "x", "Regex": "a+"},
]
_MATCHES = [
    {"PathExact": f"{URL_PREFIX}fast", "Methods": ["POST"]},
    {"PathRegex": ".*/slow"},
    {
        "Header": [
            *_COMPARISONS,
            {"Name": "x", "Prefix": "a"},
            {"Name": "x", "Suffix": "b", "Invert": True},
        ]
    },
    {"PathPrefix": URL_PREFIX},
]
_SUBSETS = {"Subsets": {"all": {"Filter": "Service.Port != 1", "OnlyPassing": True}}}
_JWT = {"Providers": [{"Name": "issuer", "VerifyClaims": [{"Path": ["role"], "Value": "admin"}]}]}
_KEYS = base64.b64encode(b'{"keys": [{"kty": "oct", "alg": "HS256", "k": "c2VjcmV0"}]}').decode()
_PROVIDER = {"Issuer": "first", "JSONWebKeySet": {"Local": {"JWKS": _KEYS}}}


def _permissions(*rules: Fields) -> Fields:
    allowed = [
        {"Action": "allow", **rule} for rule in (*rules, {"HTTP": {"PathPrefix": URL_PREFIX}})
    ]
    return {"Sources": sources(Permissions=allowed)}


_JWT_FOR_ADMIN = _permissions({"HTTP": {"PathPrefix": "/admin"}, "JWT": _JWT})


def _mesh() -> list[Change]:
    normalization = {
        "InsecureDisablePathNormalization": True,
        "MergeSlashes": True,
        "PathWithEscapedSlashesAction": "REJECT_REQUEST",
        "HeadersWithUnderscoresAction": "DROP_HEADER",
    }
    return _each(
        ["mesh"],
        **_META,
        TransparentProxy={"MeshDestinationsOnly": True},
        AllowEnablingPermissiveMutualTLS=True,
        TLS={"Incoming": _TLS, "Outgoing": _TLS},
        HTTP={"SanitizeXForwardedClientCert": True},
    ) + _each(
        ["mesh"],
        ours_only=True,
        ValidateClusters=True,
        TLS={"Incoming": _CURVES, "Outgoing": _CURVES},
        HTTP={"Incoming": {"RequestNormalization": normalization}},
    )


def _proxy_defaults() -> list[Change]:
    to_file = {"Enabled": True, "Type": "file", "Path": "/dev/null", "TextFormat": "%DURATION%"}
    timeouts = ("connect", "local_connect", "local_request", "local_idle")
    return [
        *_each(
            ["global"],
            **_META,
            Config={f"{name}_timeout_ms": 60_000 for name in timeouts},
            MutualTLSMode="permissive",
            MeshGateway={"Mode": "remote"},
            Expose=_EXPOSE,
            EnvoyExtensions=_EXTENSIONS,
            AccessLogs={"Enabled": True, "DisableListenerLogs": True, "JSONFormat": '{"a": "b"}'},
        ),
        Change("AccessLogs to a file", ["global"], {"AccessLogs": to_file}),
    ]


def _service_defaults() -> list[Change]:
    upstream = {
        "ConnectTimeoutMs": 9000,
        "Limits": _LIMITS,
        "MeshGateway": {"Mode": "remote"},
        "BalanceOutboundConnections": "exact_balance",
        **_PASSIVE,
    }
    overrides = [
        {"Name": name, "Protocol": value, **upstream} for name, value in ALL_SERVICES.items()
    ]
    types = "type.googleapis.com/envoy.config"
    listener = {
        "@type": f"{types}.listener.v3.Listener",
        "name": "own",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 9102}},
        "filter_chains": [{}],
    }
    cluster = {"@type": f"{types}.cluster.v3.Cluster", "name": "own"}
    unused = [
        {
            "Name": SPARE,
            "EnvoyListenerJSON": json.dumps(listener),
            "EnvoyClusterJSON": json.dumps(cluster),
        },
        {"Name": "imported", "Peer": PEER},
    ]
    defaults = {"Defaults": upstream | {"Protocol": "tcp"}, "Overrides": overrides}
    later = {"Limits": LATER_LIMITS, **LATER_PASSIVE}
    ejection = {"Defaults": later, "Overrides": [{"Name": SPARE, **later}]}
    return [
        Change("PassiveHealthCheck", _CALLERS, {"UpstreamConfig": ejection}, ours_only=True),
        *_each(
            ALL_SERVICES,
            **_META,
            MutualTLSMode="permissive",
            MeshGateway={"Mode": "remote"},
            Expose=_EXPOSE,
            MaxInboundConnections=900,
            LocalConnectTimeoutMs=9000,
            LocalRequestTimeoutMs=60_000,
            BalanceInboundConnections="exact_balance",
        ),
        *_each(HTTP, ours_only=True, MaxRequestHeadersKB=96),
        *_each([*ALL_SERVICES, *_CALLERS], EnvoyExtensions=_EXTENSIONS),
        Change("Protocol", ["ext-rpc"], {"Protocol": "http2"}),
        Change("UpstreamConfig.Defaults", _CALLERS, {"UpstreamConfig": {"Defaults": upstream}}),
        Change("UpstreamConfig.Overrides", _CALLERS, {"UpstreamConfig": defaults}),
        Change("Envoy's JSON", _CALLERS, {"UpstreamConfig": {"Overrides": unused}}),
        *_each(
            [SPARE],
            ExternalSNI="spare.example",
            Destination={"Addresses": ["192.0.2.1"], "Port": 443},
        ),
    ]


def _resolver() -> list[Change]:
    hashed = [
        {"Field": "cookie", "FieldValue": "a", "CookieConfig": {"Session": True}, "Terminal": True},
        {"Field": "cookie", "FieldValue": "b", "CookieConfig": {"TTL": "60s", "Path": "/"}},
        {"SourceIP": True},
    ]
    ring = {"MinimumRingSize": 64, "MaximumRingSize": 128}
    least = {"Policy": "least_request", "LeastRequestConfig": {"ChoiceCount": 3}}
    subset = {"Service": "$NAME", "ServiceSubset": "all"}
    targets = [subset, {"Datacenter": "dc2"}, {"Peer": PEER}]
    twin = {"Service": "$TWIN", "ServiceSubset": "all"}
    return [
        *_each(
            ALL_SERVICES, **_META, ConnectTimeout="9s", RequestTimeout="60s", LoadBalancer=least
        ),
        *_each(
            HTTP,
            LoadBalancer={"Policy": "ring_hash", "RingHashConfig": ring, "HashPolicies": hashed},
        ),
        # An exported service may not fail over to another datacenter or to a peer.
        Change("Failover.Datacenters", EXTERNAL, {"Failover": {"*": {"Datacenters": ["dc2"]}}}),
        Change("Subsets", [*ALL_SERVICES, CANARY], _SUBSETS),
        Change("Failover.Targets", EXTERNAL, _SUBSETS | {"Failover": {"*": {"Targets": targets}}}),
        Change("Failover.Service", ALL_SERVICES, _SUBSETS | {"Failover": {"*": subset}}),
        Change("DefaultSubset", ALL_SERVICES, _SUBSETS | {"DefaultSubset": "all"}),
        Change("no DefaultSubset", ALL_SERVICES, _SUBSETS),
        Change("Redirect.Peer", [SPARE], {"Redirect": {"Service": "imported", "Peer": PEER}}),
        Change("Redirect.Datacenter", [SPARE], {"Redirect": {"Datacenter": "dc2"}}),
        Change("Redirect", ["api", "ext-db", "ext-rpc"], {"Redirect": twin}, redirects=True),
        Change("no Redirect", TWINS, _SUBSETS),
    ]


def _splitter() -> list[Change]:
    def split(weight: int, **second: object) -> Fields:
        return {"Splits": [{"Weight": 100 - weight}, {"Weight": weight, **second}]}

    return [
        Change("one split", HTTP, {"Splits": [{"Weight": 100}], **_META}),
        Change("ServiceSubset", HTTP, split(50, ServiceSubset="all")),
        Change("Weight and headers", HTTP, split(90, ServiceSubset="all", **_HEADERS)),
        Change("Service", _HTTP_TWINS, split(50, Service="$TWIN"), redirects=True),
        Change("external Service", ["api"], split(50, Service="ext-api"), redirects=True),
        Change("one split again", HTTP, {"Splits": [{"Weight": 100}]}),
    ]


def _router() -> list[Change]:
    def route(*matches: Fields, **destination: object) -> Fields:
        matches = matches or ({"PathPrefix": URL_PREFIX},)
        return {
            "Routes": [{"Match": {"HTTP": match}, "Destination": destination} for match in matches]
        }

    retries = route(
        NumRetries=2,
        RetryOnConnectFailure=True,
        RetryOn=["refused-stream"],
        RetryOnStatusCodes=[418],
    )
    return [
        Change("Match", HTTP, route({"QueryParam": _COMPARISONS}, *_MATCHES) | _META),
        Change(
            "CaseInsensitive",
            HTTP,
            route({"PathPrefix": "/CALLS", "CaseInsensitive": True}),
            ours_only=True,
        ),
        Change("rewriting", HTTP, route(PrefixRewrite="/rewritten/", **_HEADERS)),
        Change("timeouts", HTTP, route(RequestTimeout="60s", IdleTimeout="90s")),
        Change("retries", HTTP, retries),
        Change("ServiceSubset", HTTP, route(ServiceSubset="all")),
        Change("Service", _HTTP_TWINS, route(Service="$TWIN"), redirects=True),
        Change("external Service", ["api"], route(Service="ext-api"), redirects=True),
        Change("no destination", HTTP, route()),
    ]


def _intentions() -> list[Change]:
    # Each change removes the rows of the one before. Removing a peer's allowed service would close
    # the connections that all services of that peer share.
    more = [
        {"Name": "intruder", "Action": "deny"},
        {"Name": "new", "Peer": PEER, "Action": "deny"},
    ]
    located = [*sources(Action="allow"), {"Name": "new", "Datacenter": "dc2", "Action": "allow"}]
    contains = {"HTTP": {"Header": [{"Name": "x", "Contains": "a", "IgnoreCase": True}]}}
    return [
        Change(
            "Description",
            ALL_SERVICES,
            {"Sources": sources(Action="allow", Description="a"), **_META},
        ),
        Change("Sources", ALL_SERVICES, {"Sources": sources(Action="allow") + more}),
        Change("Datacenter", ALL_SERVICES, {"Sources": located}, ours_only=True),
        Change("Permissions", HTTP, _permissions(*({"HTTP": match} for match in _MATCHES))),
        Change("Contains", HTTP, _permissions(contains), ours_only=True),
        Change("Permissions.JWT", HTTP, _JWT_FOR_ADMIN),
        Change("JWT", [SPARE], {"Sources": sources(Action="allow"), "JWT": _JWT}),
    ]


def _jwt_provider() -> list[Change]:
    def remote(**trusted: str) -> Fields:
        cluster = {
            "DiscoveryType": "STATIC",
            "ConnectTimeout": "3s",
            "TLSCertificates": {"TrustedCA": trusted},
        }
        backoff = {"BaseInterval": "2s", "MaxInterval": "9s"}
        return {
            "URI": "https://127.0.0.1:9103/keys",
            "RequestTimeoutMs": 900,
            "CacheDuration": "60s",
            "FetchAsynchronously": True,
            "RetryPolicy": {"NumRetries": 1, "RetryPolicyBackOff": backoff},
            "JWKSCluster": cluster,
        }

    def keys(title: str, *, ours_only: bool = False, **source: object) -> Change:
        return Change(title, ["issuer"], _PROVIDER | {"JSONWebKeySet": source}, ours_only)

    header = {"Name": "x-token", "ValuePrefix": "Bearer", "Forward": True}
    claims = {
        "Issuer": "second",
        "Audiences": ["mesh"],
        "Locations": [{"Header": header}, {"QueryParam": {"Name": "a"}}, {"Cookie": {"Name": "a"}}],
        "Forwarding": {"HeaderName": "x-claims", "PadForwardPayloadHeader": True},
        "ClockSkewSeconds": 9,
        "CacheConfig": {"Size": 9},
    }
    authority = certs.create_ca().certificate
    return [
        Change("claims", ["issuer"], _PROVIDER | claims | _META),
        keys("Remote", Remote=remote(Filename="$TLS/dc1-s1.pem")),
        keys("InlineString", Remote=remote(InlineString=authority.decode())),
        keys("InlineBytes", Remote=remote(InlineBytes=base64.b64encode(authority).decode())),
        keys(
            "UseSNI", ours_only=True, Remote=remote(Filename="$TLS/dc1-s1.pem") | {"UseSNI": True}
        ),
        keys("an EnvironmentVariable that is not set", Remote=remote(EnvironmentVariable="NO_CA")),
        keys("a Filename that does not exist", Local={"Filename": "$TLS/missing.json"}),
        Change("Local", ["issuer"], _PROVIDER),
    ]


def _ingress_gateway() -> list[Change]:
    added = {
        "Port": 8084,
        "Protocol": "http",
        "Services": [{"Name": SPARE}],
        "TLS": {"Enabled": True, **_TLS},
    }
    return [
        *_each(["ingress"], **_META, Defaults=_LIMITS | _PASSIVE, Listeners=[*listeners(), added]),
        Change(
            "PassiveHealthCheck",
            ["ingress"],
            {"Defaults": LATER_PASSIVE, "Listeners": listeners(**LATER_PASSIVE)},
            ours_only=True,
        ),
        Change("Hosts", ["ingress"], {"Listeners": listeners(Hosts=[HOST, "more.example"])}),
        Change(
            "Services",
            ["ingress"],
            {"Listeners": listeners(**_LIMITS, **_PASSIVE, **_HEADERS, **_META)},
        ),
    ]


def _terminating_gateway() -> list[Change]:
    files = {
        "CAFile": "$TLS/dc1-s1.pem",
        "CertFile": "$TLS/dc1-g1.pem",
        "KeyFile": "$TLS/dc1-g1-key.pem",
    }
    same_host = [row | {"DisableAutoHostRewrite": True} for row in LINKED]
    return [
        *_each(["terminating"], **_META, Services=[*LINKED, {"Name": SPARE, "SNI": HOST, **files}]),
        Change("DisableAutoHostRewrite", ["terminating"], {"Services": same_host}, ours_only=True),
    ]


CHANGES = {
    "mesh": _mesh(),
    "proxy-defaults": _proxy_defaults(),
    "service-defaults": _service_defaults(),
    "service-resolver": _resolver(),
    "service-splitter": _splitter(),
    "service-router": _router(),
    "service-failover": [
        Change("Mode", ALL_SERVICES, {"Mode": "nearest", **_META}, ours_only=True),
        Change("MeshOnly", ALL_SERVICES, {"Mode": "nearest", "MeshOnly": True}, ours_only=True),
        Change(
            "lists",
            ALL_SERVICES,
            {"Mode": "nearest", "Datacenters": ["dc1", "dc2"], "Separate": ["dc3"]},
            ours_only=True,
        ),
    ],
    "service-intentions": _intentions(),
    "jwt-provider": _jwt_provider(),
    "ingress-gateway": _ingress_gateway(),
    "terminating-gateway": _terminating_gateway(),
    "exported-services": _each(
        ["default"],
        **_META,
        Services=[*EXPORTS, {"Name": SPARE, "Consumers": [{"Peer": PEER}, {"Peer": "another"}]}],
    ),
}
MODES = {
    "proxy-defaults": [Change("Mode", ["global"], _TRANSPARENT), Change("no Mode", ["global"], {})],
    "service-defaults": [Change("Mode of services", [*SERVICES, *_CALLERS], _TRANSPARENT)],
}
"""These change more of a listener than its filter chains, so they are an event of their own."""
_ALLOW_PERMISSIVE = [("mesh", "mesh", {"AllowEnablingPermissiveMutualTLS": True})]
_DEFINE_SUBSETS = [("service-resolver", name, _SUBSETS) for name in HTTP]
_DEFINE_PROVIDER = [("jwt-provider", "issuer", _PROVIDER)]
PREPARATIONS = {
    "proxy-defaults": _ALLOW_PERMISSIVE,
    "service-defaults": _ALLOW_PERMISSIVE,
    "service-splitter": _DEFINE_SUBSETS,
    "service-router": _DEFINE_SUBSETS,
    "service-intentions": _DEFINE_PROVIDER,
    "jwt-provider": _DEFINE_PROVIDER
    + [("service-intentions", name, _JWT_FOR_ADMIN) for name in HTTP],
}
"""The entries that the changes of a kind depend on."""
