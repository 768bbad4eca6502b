"""Changes of the entries of an API gateway that must cost no call. Together they set every field."""

from tests.e2e.calls.clients import HOST, URL_PREFIX
from tests.e2e.calls.config_changes import LATER_LIMITS, Change
from tests.e2e.calls.entries import Fields
from tests.e2e.edge_site import GATEWAY, listener

PORTS = {"db": 21081, "api": 21082, "rpc": 21083}
"""The TLS listener of each service, which is named after it."""
_META = {"Meta": {"owner": "operations"}}
_JWT = {"JWT": {"Providers": [{"Name": "issuer", "VerifyClaims": [{"Path": ["a"], "Value": "b"}]}]}}
_HEADERS = {"Headers": [{"Add": {"x-added": "1"}, "Set": {"x-set": "1"}, "Remove": ["x-removed"]}]}
_NO_AUTHORIZER = {"ExtAuthz": {"Enabled": False}}
_REWRITE = {**_HEADERS, "URLRewrite": {"Path": "/other"}}


def _listeners(*certificates: Fields, **fields: object) -> Fields:
    shown = certificates or ({"Name": "first"},)
    http = [listener(name, PORTS[name], *shown, **fields) for name in ("api", "rpc")]
    return {"Listeners": [listener("db", PORTS["db"], *shown, Protocol="tcp"), *http]}


def _parents(section: str) -> Fields:
    return {"Parents": [{"Name": GATEWAY, "SectionName": section}]}


def _route(section: str, *backends: str, **rule: object) -> Fields:
    services = [{"Name": name} for name in backends]
    return {**_parents(section), "Rules": [{"Services": services, **rule}]}


def _gateway() -> list[Change]:
    restricted = {
        "Certificates": [{"Name": "first"}],
        "MinVersion": "TLSv1_2",
        "MaxVersion": "TLSv1_2",
        "CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"],
    }
    inherited = {
        "TLSMinVersion": "TLSv1_2",
        "TLSMaxVersion": "TLSv1_3",
        "CipherSuites": restricted["CipherSuites"],
    }
    guarded = {"Hostname": "admin.example", "Default": _JWT, "Override": _JWT}
    added = listener("admin", PORTS["api"], {"Name": "second"}, **guarded)
    versions = {
        "more certificates": _listeners({"Name": "missing"}, {"Name": "first"}, {"Name": "second"}),
        "files": _listeners({"Kind": "file-system-certificate", "Name": "files"}),
        "another certificate": _listeners({"Name": "second"}),
        "settings": {**_listeners(TLS=restricted, Hostname=HOST, MaxRequestHeadersKB=80), **_META},
        "defaults": {**_listeners(), "TLS": inherited, "Defaults": LATER_LIMITS, **_NO_AUTHORIZER},
        "a listener on the same port": {"Listeners": [*_listeners()["Listeners"], added]},
    }
    return [Change(title, [GATEWAY], fields) for title, fields in versions.items()]


def _http_route() -> list[Change]:
    retries = {"NumRetries": 2, "RetryOn": ["reset"], "RetryOnStatusCodes": [502]}
    filters = {
        **_REWRITE,
        **_NO_AUTHORIZER,
        "RetryFilter": {**retries, "RetryOnConnectFailure": True},
        "TimeoutFilter": {"RequestTimeout": 10**12, "IdleTimeout": 10**12},
    }
    backend = {"Name": "api", "Weight": 3, "Filters": _REWRITE, "ResponseFilters": _HEADERS}
    prefix = [{"Path": {"Match": "prefix", "Value": URL_PREFIX}}]
    filtered = _route("api", Matches=prefix, Filters=filters, ResponseFilters=_HEADERS)
    filtered["Rules"][0]["Services"] = [backend | {"Limits": LATER_LIMITS}]
    value = [{"Match": "exact", "Name": "admin", "Value": "1"}]
    admin = [{"Method": "PUT", "Headers": [value[0] | {"Invert": True}], "Query": value}]
    return [
        Change("a new backend", ["api"], _route("api", "canary")),
        Change("weights", ["api"], _route("api", "api", "canary")),
        Change("filters", ["api"], {**filtered, "Hostnames": [HOST], **_META}),
        Change("a new route", ["admin"], _route("", "api", Matches=admin, Filters=_JWT)),
    ]


_GATEWAY_POLICY = {
    "TrustedProxies": ["127.0.0.0/8", "fd00::/8"], "RedirectToHTTPS": "always", "RedirectPort": 443,
    "RequestHeadersTimeout": "1m", "StreamIdleTimeout": "1h", "IdleTimeout": "2h",
    "MaxConcurrentStreams": 50, "HeadersWithUnderscoresAction": "ALLOW",
    "PathWithEscapedSlashesAction": "KEEP_UNCHANGED", **_META,
}  # fmt: skip
_ROUTE_POLICY = {
    "CORS": {
        "AllowOrigins": ["https://a.test"], "AllowMethods": ["PUT"], "AllowHeaders": ["a"],
        "ExposeHeaders": ["b"], "AllowCredentials": True, "MaxAge": "1m",
    },
    "RateLimit": {"Requests": 90_000, "RequestsPerClient": 80_000, "Interval": "1s"},
    **_META,
}  # fmt: skip
_TCP_ROUTE = {**_parents("db"), "Services": [{"Name": "db"}]}

EDGE_BASELINE = {
    ("api-gateway", GATEWAY): _listeners(),
    ("http-route", "api"): _route("api", "api"),
    ("http-route", "rpc"): _route("rpc", "rpc"),
    ("tcp-route", "db"): _TCP_ROUTE,
}
EDGE_CHANGES = {
    "api-gateway": _gateway(),
    "http-route": _http_route(),
    "tcp-route": [
        Change("Parents", ["db"], {**_TCP_ROUTE, **_parents(""), **_META}),
        Change(
            "Limits", ["db"], {**_TCP_ROUTE, "Services": [{"Name": "db", "Limits": LATER_LIMITS}]}
        ),
    ],
    "gateway-policy": [Change("all fields", [GATEWAY], _GATEWAY_POLICY)],
    "route-policy": [Change("all fields", ["api", "rpc"], _ROUTE_POLICY)],
}
