"""Lists the calls that a state allows, from a fixed set of concrete ones. It imports nothing of the product.

It follows the guides, and knows only the fields that `states` generates.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache
from itertools import product
from typing import Any, NamedTuple

from tests.support import edge_model
from tests.support.gitops.states import CALLERS, KEYS, PROVIDERS, SERVICES

Json = dict[str, Any]
State = dict[tuple[str, str], Json]

DESTINATIONS = (*SERVICES, "other")
PATHS = ("/", "/a", "/a/x", "/a/b", "/x")
PLACES = ("dc1", "dc2", "shop", "acme")
"""Two members, a branch and a peer."""


class Request(NamedTuple):
    method: str
    has_header: bool
    token: tuple[str, str] | None
    """The provider, and the key that has signed it."""
    authorizer: str
    """The authorizers that accept it: a port, or "" for all."""


REQUESTS = [
    Request(*kind, token, authorizer)
    for kind in (("GET", False), ("POST", False), ("POST", True))
    for token in (None, *product(PROVIDERS, KEYS))
    for authorizer in ("", "1")
]
Calls = dict[tuple[Any, ...], int]
"""By caller, destination and path: one bit for each of `REQUESTS`."""


def _where(holds: Callable[[Request], bool]) -> int:
    return sum(1 << at for at, request in enumerate(REQUESTS) if holds(request))


ALL = _where(lambda _: True)
POSTS = _where(lambda request: request.method == "POST")
WITH_HEADER = _where(lambda request: request.has_header)
AUTHORIZED = {"1": ALL, "2": _where(lambda request: not request.authorizer)}


def allowed_calls(state: State, *, default_allows: bool) -> Calls:
    mesh = _Mesh(state, default_allows)
    calls: Calls = defaultdict(int)
    for call, requests in (*mesh.direct(), *mesh.through_ingress(), *mesh.through_edge()):
        calls[call] |= requests
    return dict(calls)


def leaks(between: Calls, old: Calls, new: Calls) -> list[tuple[Any, ...]]:
    """Returns the calls of a state that two others deny."""
    return [call for call, bits in between.items() if bits & ~(old.get(call, 0) | new.get(call, 0))]


class _Mesh:
    def __init__(self, state: State, default_allows: bool) -> None:
        self._state = state
        self._default_allows = default_allows
        self._admitted = cache(self._admits)
        self._signed = cache(self._signed_by)
        self._keys = {
            (name, key.get("n") or key["k"])
            for (kind, name), entry in state.items()
            if kind == "jwt-provider"
            for key in json.loads(b64decode(entry["JSONWebKeySet"]["Local"]["JWKS"]))["keys"]
        }

    def _get(self, kind: str, name: str) -> Json:
        return self._state.get((kind, name), {})

    def _layers(self, service: str) -> list[Json]:
        return [self._get("service-defaults", service), self._get("proxy-defaults", "global")]

    def _protocol(self, service: str) -> str:
        own, common = self._layers(service)
        return str(own.get("Protocol") or (common.get("Config") or {}).get("protocol") or "tcp")

    def _chain_protocol(self, service: str) -> str:
        """In a chain, as in Consul 1.8, defaults without a protocol mean TCP."""
        final = self._resolved(self._split(service)[0])[0]
        own = self._get("service-defaults", final)
        return (own.get("Protocol") or "tcp") if own else self._protocol(final)

    def _signed_by(self, provider: str) -> int:
        return _where(lambda row: row.token in self._keys and row.token[0] == provider)

    def _with_token(self, required: Json | None) -> int:
        return self._signed(required["Providers"][0]["Name"]) if required else ALL

    def _deciding(self, service: str, place: str, caller: str) -> tuple[Json, Json] | None:
        scopes = {"dc1": [""], "dc2": ["dc2", ""], "shop": ["@branches", ""], "acme": ["acme"]}[
            place
        ]
        for entry in (self._get("service-intentions", name) for name in (service, "*")):
            sources = {
                (row.get("Peer") or row.get("Datacenter") or "", row["Name"]): row
                for row in entry.get("Sources", ())
            }
            order = [(scope, name) for name in (caller, "*") for scope in scopes]
            if place == "dc2" and sources.get(("dc2", "*"), {}).get("Action") == "deny":
                order.insert(1, ("dc2", "*"))
            for key in filter(sources.__contains__, order):
                if place != "shop" or key[0] or sources[key].get("Action") == "deny":
                    return entry, sources[key]
        return None

    def _passing(self, service: str, place: str, caller: str, path: str) -> int:
        default = self._default_allows and place != "shop"
        entry, source = self._deciding(service, place, caller) or ({}, {})
        action = source.get("Action") if source else "allow" if default else "deny"
        needs_http = entry.get("JWT") or not action
        if action == "deny" or (needs_http and self._protocol(service) == "tcp"):
            return 0
        allowed = 0
        undecided = ALL
        for rule in source.get("Permissions", ()):
            matched = undecided & _matching(rule["HTTP"], path)
            undecided &= ~matched
            allowed |= (
                matched & self._with_token(rule.get("JWT")) if rule["Action"] == "allow" else 0
            )
        allowed |= undecided if action or default else 0
        return allowed & self._with_token(entry.get("JWT"))

    def _admits(self, service: str, place: str, caller: str, path: str) -> dict[str, int]:
        """Returns the requests that arrive, by the proxy that passes them on."""
        passed = guarded = self._passing(service, place, caller, path)
        for row in (
            row for layer in self._layers(service) for row in layer.get("EnvoyExtensions") or ()
        ):
            guarded &= AUTHORIZED[row["Arguments"]["Config"]["GrpcService"]["Target"]["URI"][-1]]
        linked = {
            row["Name"] for row in self._get("terminating-gateway", "out").get("Services", ())
        }
        return {"sidecar": guarded, "terminating": passed if linked & {service, "*"} else 0}

    def direct(self) -> Iterator[tuple[Any, ...]]:
        exported = {
            row["Name"] for row in self._get("exported-services", "default").get("Services", ())
        }
        for service in DESTINATIONS:
            layers = self._layers(service)
            if next(filter(None, (row.get("MutualTLSMode") for row in layers)), "") == "permissive":
                yield (service, "without TLS"), ALL
            exposed = filter(None, (row.get("Expose", {}).get("Paths") for row in layers))
            yield from (((service, "exposed", row["Path"]), ALL) for row in next(exposed, ()))
            places = PLACES if exported & {service, "*"} else PLACES[:-1]
            for call in product([service], places, (*CALLERS, "other"), PATHS):
                yield from (((*call, proxy), bits) for proxy, bits in self._admits(*call).items())

    def _split(self, service: str) -> list[str]:
        return [
            row["Service"] for row in self._get("service-splitter", service).get("Splits", ())
        ] or [service]

    def _resolved(self, service: str) -> list[str]:
        for _ in SERVICES:
            service = (
                self._get("service-resolver", service).get("Redirect", {}).get("Service", service)
            )
        failover = self._get("service-resolver", service).get("Failover", {}).get("*")
        if failover is None:
            return [service]
        second = self._get("service-resolver", failover["Service"]).get("Redirect", failover)
        return [service, second["Service"]]

    def _targets(self, service: str, path: str) -> set[str]:
        for route in self._get("service-router", service).get("Routes") or ():
            if path.startswith(route["Match"]["HTTP"]["PathPrefix"]):
                service = route["Destination"]["Service"]
                break
        return {target for name in self._split(service) for target in self._resolved(name)}

    def _deliveries(self, gateway: str, backend: str, path: str) -> Iterator[tuple[str, str, int]]:
        for target in self._targets(backend, path):
            for proxy, bits in self._admitted(target, "dc1", gateway, path).items():
                yield target, proxy, bits

    def through_ingress(self) -> Iterator[tuple[Any, ...]]:
        for row in self._get("ingress-gateway", "ingress").get("Listeners", ()):
            names = {service["Name"] for service in row["Services"]}
            for host, path in product(DESTINATIONS, PATHS):
                backend = min(names) if row["Protocol"] == "tcp" else host
                if backend in names or ("*" in names and self._chain_protocol(host) == "http"):
                    for *delivery, bits in self._deliveries("ingress", backend, path):
                        yield ("ingress", row["Port"], host, path, *delivery), bits

    def through_edge(self) -> Iterator[tuple[Any, ...]]:
        listeners = self._get("api-gateway", "edge").get("Listeners", ())
        routes = [entry for (kind, _), entry in self._state.items() if kind == "http-route"]
        for row in listeners:
            has_tls = bool(row["TLS"]["Certificates"])
            if has_tls and not self._get("inline-certificate", "site"):
                continue
            for host, path in product(("a.test", "b.test", "other"), PATHS):
                head = ("edge", row["Port"], has_tls, host, path)
                visit = edge_model.ModelRequest(host, "GET", path, {}, {})
                yield from (
                    ((*head, *rest), bits) for *rest, bits in self._visits(row, routes, visit)
                )

    def _visits(
        self, listener: Json, routes: list[Json], visit: edge_model.ModelRequest
    ) -> Iterator[tuple[Any, ...]]:
        required = None
        path = visit.path
        if listener["Protocol"] == "tcp":
            rule = self._get("tcp-route", "raw")
        elif chosen := edge_model.choose([listener], routes, visit):
            rule, match = chosen
            required = _required(listener, rule)
            filters = {"Filters": rule["Filters"] | {"Headers": []}}
            path = edge_model.apply_filters(filters, match, visit).path
        else:
            return
        for backend in (row["Name"] for row in rule.get("Services", ())):
            if (self._chain_protocol(backend) == "tcp") != (listener["Protocol"] == "tcp"):
                continue
            closed = self._closed(routes, backend, required) if "Matches" in rule else set()
            for target, proxy, bits in self._deliveries("edge", backend, path):
                if not closed.intersection(self._resolved(target)):
                    yield target, proxy, bits & self._with_token(required)

    def _closed(self, routes: list[Json], backend: str, required: Json | None) -> set[str]:
        """A chain must not lead to a service for which some rule demands another token."""
        return {
            service["Name"]
            for listener in self._get("api-gateway", "edge")["Listeners"]
            for route in routes
            if listener["Protocol"] == "http"
            and route["Parents"][0]["SectionName"] in ("", listener["Name"])
            for rule in route["Rules"]
            for service in rule["Services"]
            if _required(listener, rule) not in (None, required) and service["Name"] != backend
        }


def _required(listener: Json, rule: Json) -> Json | None:
    return rule["Filters"].get("JWT") or (listener.get("Default") or {}).get("JWT")


def _matching(http: Json, path: str) -> int:
    if not path.startswith(http.get("PathPrefix", "")) or http.get("PathExact", path) != path:
        return 0
    return (POSTS if "Methods" in http else ALL) & (WITH_HEADER if "Header" in http else ALL)
