"""Valid writes over HTTP that use all that Consul 2.0.4 stores and 1.16 does not."""

from typing import Any

_OUTLIERS = {
    "Interval": "5s", "MaxFailures": 2, "EnforcingConsecutive5xx": 3, "Consecutive5xx": 4,
    "ConsecutiveGatewayFailure": 5, "EnforcingConsecutiveGatewayFailure": 6, "MaxEjectionPercent": 7,
    "BaseEjectionTime": "8s",
}  # fmt: skip
_LIMITS = {"MaxConnections": 1, "MaxPendingRequests": 2, "MaxConcurrentRequests": 3}
_SDS = {"ClusterName": "sds", "CertResource": "shop"}
_RESPONSE = {"Headers": [{"Set": {"x-from": "edge"}}]}
_FILTERS = {
    "RetryFilter": {"NumRetries": 2, "RetryOn": ["reset"], "RetryOnStatusCodes": [503],
                    "RetryOnConnectFailure": True},
    "TimeoutFilter": {"RequestTimeout": 5 * 10**9, "IdleTimeout": 6 * 10**9},
}  # fmt: skip
_NORMALIZATION = {
    "InsecureDisablePathNormalization": True, "MergeSlashes": True,
    "PathWithEscapedSlashesAction": "REJECT_REQUEST", "HeadersWithUnderscoresAction": "DROP_HEADER",
}  # fmt: skip
HEADER = {"Name": "x-team", "Contains": "ops", "IgnoreCase": True}
INTENTIONS: dict[str, Any] = {
    "Kind": "service-intentions", "Name": "api",
    "Sources": [{"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"Header": [HEADER]}}]}],
}  # fmt: skip
CERTIFICATE: dict[str, Any] = {
    "Kind": "file-system-certificate", "Name": "files", "Certificate": "/tls/cert", "PrivateKey": "/tls/key",
}  # fmt: skip
ENTRIES: tuple[dict[str, Any], ...] = (
    {"Kind": "service-defaults", "Name": "api", "Protocol": "http", "MaxRequestHeadersKB": 70,
     "UpstreamConfig": {"Defaults": {"Limits": _LIMITS, "PassiveHealthCheck": _OUTLIERS}}},
    INTENTIONS,
    CERTIFICATE,
    {"Kind": "service-router", "Name": "api",
     "Routes": [{"Match": {"HTTP": {"PathPrefix": "/a", "CaseInsensitive": True}}}]},
    {"Kind": "mesh", "ValidateClusters": True,
     "HTTP": {"Incoming": {"RequestNormalization": _NORMALIZATION}}},
    {"Kind": "jwt-provider", "Name": "login",
     "JSONWebKeySet": {"Remote": {"URI": "https://login.example/keys", "UseSNI": True}}},
    {"Kind": "terminating-gateway", "Name": "exit",
     "Services": [{"Name": "billing", "DisableAutoHostRewrite": True}]},
    {"Kind": "api-gateway", "Name": "edge", "Defaults": _LIMITS,
     "TLS": {"Enabled": True, "SDS": _SDS, "TLSMinVersion": "TLSv1_2", "TLSMaxVersion": "TLSv1_3"},
     "Listeners": [
         {"Name": "web", "Port": 443, "Protocol": "http", "MaxRequestHeadersKB": 70,
          "TLS": {"Certificates": [{"Kind": "file-system-certificate", "Name": "files"}]}},
         {"Name": "raw", "Port": 444, "Protocol": "tcp", "TLS": {"SDS": _SDS}},
     ]},
    {"Kind": "http-route", "Name": "shop", "Parents": [{"Name": "edge", "SectionName": "web"}],
     "Rules": [{"Filters": _FILTERS, "ResponseFilters": _RESPONSE,
                "Services": [{"Name": "api", "ResponseFilters": _RESPONSE, "Limits": _LIMITS}]}]},
    {"Kind": "tcp-route", "Name": "db", "Parents": [{"Name": "edge", "SectionName": "raw"}],
     "Services": [{"Name": "db", "Limits": _LIMITS}]},
)  # fmt: skip

_TEMPLATED = [{"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}]
_PUBLIC_KEY = """-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEeWx8z3ZnkfuUqqv7vu2sne2Vh5B2
OwuDSfXb1kutdHd/KNhg11RyyzqWDoyWbaI/cZyCLZ8DAzGs8rVO1zg1zQ==
-----END PUBLIC KEY-----
"""
_PORTS = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "admin", "Port": 81}]
_SESSION_CHECK = {
    "CheckID": "held",
    "Type": "session",
    "Status": "critical",
    "Definition": {"SessionName": "job"},
}
WRITES: tuple[tuple[str, dict[str, Any]], ...] = (
    *(("/v1/config", entry) for entry in ENTRIES),
    ("/v1/acl/role", {"Name": "templated", "TemplatedPolicies": _TEMPLATED}),
    ("/v1/acl/token", {"Name": "deploy", "TemplatedPolicies": _TEMPLATED}),
    ("/v1/acl/auth-method", {"Name": "login", "Type": "jwt", "TokenNameFormat": "from-login",
                             "Config": {"JWTValidationPubKeys": [_PUBLIC_KEY]}}),
    ("/v1/acl/binding-rule", {"AuthMethod": "login", "BindType": "policy", "BindName": "readers"}),
    ("/v1/acl/binding-rule", {"AuthMethod": "login", "BindType": "templated-policy",
                              "BindName": "builtin/service", "BindVars": {"Name": "api"}}),
    ("/v1/catalog/register", {"Node": "far", "Address": "192.0.2.1", "Check": _SESSION_CHECK,
                              "Service": {"Service": "wide", "Ports": _PORTS}}),
    ("/v1/session/create", {"Name": "job", "Node": "far", "NodeChecks": ["held"]}),
)  # fmt: skip
"""The path and the body of each PUT."""
