"""Config entries of an API gateway as users write them, and what the route builder gets for them."""

import json
from base64 import b64encode
from collections.abc import Sequence
from copy import replace
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.types import ChainEntries, CompileRequest
from proconsul.domain.mesh.edge.binding import ListenerBinding, Referents, bind_gateway
from proconsul.domain.mesh.edge.detours import limited_services
from proconsul.domain.mesh.edge.protection import protected_services
from proconsul.mesh.envoy.edge.routes import RouteInputs

type Json = dict[str, Any]
KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in "pq"}
SERVICES = ("a", "b", "c", "d")


def gateway(*listeners: Json) -> Json:
    """Returns a gateway whose listeners share one port."""
    complete = [
        {"Name": f"l{number}", "Port": 80, "Protocol": "http", **listener}
        for number, listener in enumerate(listeners)
    ]
    return {"Kind": "api-gateway", "Name": "edge", "Listeners": complete}


def route(name: str, *rules: Json, **fields: Any) -> Json:
    parents = [{"Name": "edge"}]
    return {"Kind": "http-route", "Name": name, "Parents": parents, "Rules": list(rules), **fields}


def rule(path: str, service: str = "a", match: str = "prefix", **filters: Any) -> Json:
    return {
        "Matches": [{"Path": {"Match": match, "Value": path}}],
        "Services": [{"Name": service}],
        "Filters": filters,
    }


def with_method(method: str, plain: Json) -> Json:
    return plain | {"Matches": [match | {"Method": method} for match in plain["Matches"]]}


def with_value(field: str, name: str, value: str, plain: Json, kind: str = "exact") -> Json:
    """Returns the rule with a condition in the `field` "Query" or "Headers"."""
    condition = {field: [{"Match": kind, "Name": name, "Value": value}]}
    return plain | {"Matches": [match | condition for match in plain["Matches"]]}


def unless(name: str, value: str, plain: Json, kind: str = "exact") -> Json:
    """Returns the rule with a further, inverted condition for a header."""
    condition = {"Match": kind, "Name": name, "Value": value, "Invert": True}
    matches = [row | {"Headers": [*row.get("Headers", ()), condition]} for row in plain["Matches"]]
    return plain | {"Matches": matches}


def token_of(*providers: str, **claims: str) -> Json:
    verified = [{"Path": [name], "Value": value} for name, value in claims.items()]
    return {"Providers": [{"Name": name, "VerifyClaims": verified} for name in providers]}


def key_set(name: str) -> bytes:
    return json.dumps(
        {"keys": [ECAlgorithm.to_jwk(KEYS[name].public_key(), as_dict=True)]}
    ).encode()


def provider(name: str, **keys: Any) -> Json:
    return {
        "Kind": "jwt-provider",
        "Name": name,
        "Issuer": name,
        "JSONWebKeySet": keys or {"Local": {"JWKS": b64encode(key_set(name)).decode()}},
        "Forwarding": {"HeaderName": f"payload-{name}"},
    }


def bearer(name: str, **claims: Any) -> dict[str, str]:
    return {
        "authorization": "Bearer "
        + jwt.encode({"iss": name, **claims}, jwt.Key.load(KEYS[name], "ES256"))
    }


def bind(*written: Json) -> tuple[Sequence[ListenerBinding], RouteInputs]:
    """Binds entries without validating them first, as if a primary that runs Consul had stored them."""
    defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
    stored: dict[str, Json] = {kind: {} for kind in c.ENTRY_TYPES}
    for fields in (defaults, gateway({}), *written):
        entry = replace(from_map(fields), create_index=fields.get("CreateIndex", 0))
        stored[entry.KIND][entry.name] = entry.normalize()
    entries = ChainEntries.of(lambda kind, name: stored[kind].get(name))
    chains = {
        name: compile_chain(CompileRequest(name, "dc1", "test.consul", "dc1"), entries)
        for name in SERVICES
    }
    referents = Referents(dict.fromkeys(SERVICES, "http"), jwt_providers=stored[c.JWT_PROVIDER])
    binding = bind_gateway(stored[c.API_GATEWAY]["edge"], stored[c.HTTP_ROUTE].values(), referents)
    limited = [name for name, policy in stored[c.ROUTE_POLICY].items() if policy.rate_limit]
    return binding.listeners, RouteInputs(
        chains,
        stored[c.ROUTE_POLICY],
        stored[c.JWT_PROVIDER],
        protected_services(binding.listeners),
        limited=limited_services(binding.listeners, limited),
    )
