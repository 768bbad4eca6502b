"""Random writes of intentions, many of them invalid, for comparisons with Consul 1.9 and later."""

import random
from typing import Any

from tests.interop.agent_support import AgentProcess

IXN = "/v1/connect/intentions"
ENTRIES = "/v1/config/service-intentions"
PERMISSIONS = [{"Action": "allow", "HTTP": {"PathPrefix": "/v1", "Methods": ["GET"]}}]
PROVIDER = {
    "Kind": "jwt-provider",
    "Name": "okta",
    "Issuer": "okta",
    "JSONWebKeySet": {"Remote": {"URI": "https://example.com/keys"}},
}
JWT = {"Providers": [{"Name": "okta"}]}
_MATCHERS: list[Any] = [
    None, {}, {"PathExact": "x"}, {"PathRegex": "("}, {"PathExact": "/", "PathPrefix": "/"},
    {"Methods": ["get"]}, {"Methods": ["GET", "get"]}, {"Methods": ["FLY"]},
    {"Header": [{"Name": "a b", "Present": True}]}, {"Header": [{"Name": "a"}]}, {"Header": [{"Exact": "a"}]},
]  # fmt: skip


def write_randomly(server: AgentProcess, rng: random.Random) -> None:
    """Makes one request, which may be refused."""
    source = rng.choice(["web", "web", "Web", "admin", "admin", "*", "*", "a*"])
    to = rng.choice(["db", "db", "DB", "api", "api", "*"])
    action = {"Action": rng.choice(["allow", "deny"])}
    odd = {"Permissions": [action | {"HTTP": rng.choice(_MATCHERS)}]}
    with_jwt = {"Permissions": [PERMISSIONS[0] | {"JWT": JWT}]}
    rule = rng.choice([action, action, {}, odd, odd, with_jwt, {"Permissions": PERMISSIONS}])
    row = {
        "SourceName": source,
        "DestinationName": to,
        "Meta": rng.choice([None, {"a": "b"}]),
        **action,
    }
    known = rng.choice([old for old in server.get(IXN) if old.get("ID")] or [row | {"ID": "none"}])
    sources = [{"Name": "web", "Peer": "p", **action}, {"Name": source, **rule}][rng.randrange(2) :]
    exact = f"{IXN}/exact?source={source}&destination={to}"
    protocol = rng.choice(["http", "http", "tcp"])
    requests = [
        *[("POST", IXN, row), ("PUT", exact, rule)] * 4,
        ("PUT", f"{IXN}/{known['ID']}", row | {"DestinationName": known["DestinationName"]}),
        ("DELETE", f"{IXN}/{known['ID']}", None),
        *[("DELETE", exact, None), ("DELETE", f"{ENTRIES}/{to}", None)] * 2,
        ("PUT", "/v1/config", {"Kind": "service-intentions", "Name": to, "Sources": sources}),
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": to, "Protocol": protocol}),
        (
            "PUT",
            "/v1/config",
            {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": protocol}},
        ),
        ("DELETE", f"/v1/config/service-defaults/{to}", None),
        rng.choice(
            [("PUT", "/v1/config", PROVIDER), ("DELETE", "/v1/config/jwt-provider/okta", None)]
        ),
    ]
    server.request(*rng.choice(requests))


def stored(server: AgentProcess) -> list[Any]:
    """Returns the server's own intention entries, and the versions of the entries that they depend on."""
    entries = [
        {k: v for k, v in row.items() if k != "Hash"} for row in server.get(f"{ENTRIES}?stale")
    ]
    kinds = ("jwt-provider", "proxy-defaults", "service-defaults")
    return [
        entries,
        [row["ModifyIndex"] for kind in kinds for row in server.get(f"/v1/config/{kind}?stale")],
    ]
