"""Generates config entries of all kinds. The servers decide which of them fit together."""

import json
from base64 import b64encode
from collections.abc import Callable
from random import Random
from typing import Any

from tests.support.edge_entries import Json, gateway, http_route, listener, tcp_route

SERVICES = ("web", "db")
CALLERS = ("app", "edge", "ingress")
PATHS = ("/", "/a", "/a/b")
HOSTS = ("a.test", "*.test")
PROVIDERS = ("login", "staff")
KEYS = ("one", "two")


def key_set(*keys: str, field: str = "n") -> Json:
    listed = json.dumps({"keys": [{"kty": "RSA", field: key} for key in keys]})
    return {"Local": {"JWKS": b64encode(listed.encode()).decode()}}


def needs_jwt(provider: str = "login") -> Json:
    return {"JWT": {"Providers": [{"Name": provider}]}}


def authorizer(uri: str) -> Json:
    target = {"GrpcService": {"Target": {"URI": uri}}}
    return {"Name": "builtin/ext-authz", "Arguments": {"Config": target}}


class EntryGenerator:
    """Each method returns a random entry of one kind. `pairs` are certificates with their keys."""

    def __init__(self, random: Random, pairs: list[Json]) -> None:
        self._random = random
        self._pick: Callable[[Any], Any] = random.choice
        self._pairs = pairs
        self.makers: dict[str, tuple[int, Callable[[], Json]]] = {
            "service-intentions": (16, self._intentions),
            "service-defaults": (8, self._defaults),
            "proxy-defaults": (3, self._proxy_defaults),
            "jwt-provider": (5, self._provider),
            "api-gateway": (4, self._api_gateway),
            "http-route": (8, self._http_route),
            "tcp-route": (1, lambda: tcp_route("raw", self._pick(SERVICES))),
            "ingress-gateway": (2, self._ingress),
            "terminating-gateway": (2, lambda: {"Name": "out", "Services": self._named()}),
            "exported-services": (2, self._exports),
            "service-resolver": (2, self._resolver),
            "service-router": (2, self._router),
            "service-splitter": (1, self._splitter),
            "service-failover": (1, lambda: {"Name": self._pick(SERVICES), "Mode": "nearest"}),
            "mesh": (2, lambda: {"AllowEnablingPermissiveMutualTLS": self._pick((True, False))}),
            "inline-certificate": (2, lambda: {"Name": "site", **self._pick(self._pairs)}),
            "file-system-certificate": (1, self._files),
            "acme-certificate": (1, self._order),
            "gateway-policy": (1, self._gateway_policy),
            "shared-keys": (2, self._shared_keys),
            "datacenter-group": (
                1,
                lambda: {"Name": "eu", "Datacenters": self._some(("dc1", "*"))},
            ),
            "devices": (1, self._devices),
            "route-policy": (1, lambda: {"Name": "r1", "RateLimit": {"Requests": 5}}),
        }

    def entry(self) -> Json:
        weights = [weight for weight, _ in self.makers.values()]
        (kind,) = self._random.choices(list(self.makers), weights)
        return {"Kind": kind, **self.makers[kind][1]()}

    def _devices(self) -> Json:
        ports = self._pick((["502"], ["80", "5900-5903"]))
        return {"Name": "dc1", "Devices": [{"Name": "plc", "Address": "192.0.2.7", "Ports": ports}]}

    def _maybe(self, fields: Json, chance: float = 0.25) -> Json:
        return fields if self._random.random() < chance else {}

    def _some(self, items: Any, most: int = 2) -> list[Any]:
        return self._random.sample(list(items), self._random.randint(1, most))

    def _named(self) -> list[Json]:
        return [{"Name": name} for name in self._some((*SERVICES, "*"))]

    def _jwt(self) -> Json:
        return self._maybe(needs_jwt(self._pick(PROVIDERS)))

    def _intentions(self) -> Json:
        name = self._pick((*SERVICES, "*"))
        places = [{}, {}, {}, {"Datacenter": "dc2"}, {"Datacenter": "@branches"}, {"Peer": "acme"}]
        sources = [
            {"Name": caller, **self._pick(places), **self._effect(has_rules=name != "*")}
            for caller in self._some((*CALLERS, "*"), 4)
        ]
        return {"Name": name, "Sources": sources, **self._jwt()}

    def _effect(self, *, has_rules: bool) -> Json:
        if not has_rules or self._random.random() < 0.6:
            return {"Action": self._pick(("allow", "allow", "deny"))}
        rules = []
        for path in self._some(PATHS, 3):
            http = {self._pick(("PathPrefix", "PathPrefix", "PathExact")): path}
            http |= self._maybe({"Methods": ["POST"]})
            http |= self._maybe({"Header": [{"Name": "x", "Present": True}]}, 0.1)
            rules.append(self._pick(({"Action": "deny"}, {"Action": "allow", **self._jwt()})))
            rules[-1]["HTTP"] = http
        return {"Permissions": rules}

    def _proxy_settings(self) -> Json:
        exposed = {"Path": self._pick(PATHS), "ListenerPort": 2, "LocalPathPort": 1}
        return (
            self._maybe({"MutualTLSMode": self._pick(("permissive", "strict"))})
            | self._maybe(
                {"EnvoyExtensions": [authorizer(self._pick(("127.0.0.1:1", "127.0.0.1:2")))]}, 0.15
            )
            | self._maybe({"Expose": {"Paths": [exposed]}}, 0.1)
        )

    def _defaults(self) -> Json:
        protocol = self._pick(("http", "http", "http", "tcp", "grpc", ""))
        return {"Name": self._pick(SERVICES), "Protocol": protocol, **self._proxy_settings()}

    def _proxy_defaults(self) -> Json:
        config = {"protocol": self._pick(("http", "http", "tcp")), "free": {"form": [1, 2.5, True]}}
        return {"Name": "global", "Config": config, **self._proxy_settings()}

    def _provider(self) -> Json:
        keys = key_set(*self._some(KEYS), field=self._pick("nk"))
        return {"Name": self._pick(PROVIDERS), "JSONWebKeySet": keys}

    def _api_gateway(self) -> Json:
        listeners = [
            listener("a", 80, Hostname=self._pick(("", *HOSTS)), Default=self._jwt() or None),
            listener("b", 443, *self._pick(([], ["site"], ["site"]))),
            listener("c", 3, Protocol="tcp"),
        ]
        return gateway(*self._some(listeners, 3))

    def _http_route(self) -> Json:
        rules = [
            {
                "Matches": [
                    {"Path": {"Match": self._pick(("prefix", "prefix", "exact")), "Value": path}}
                ],
                "Services": [{"Name": self._pick(SERVICES)}],
                "Filters": self._jwt() | self._maybe({"URLRewrite": {"Path": "/a"}}, 0.1),
            }
            for path in self._some(PATHS)
        ]
        parents = [{"Name": "edge", "SectionName": self._pick(("", "", "a", "b"))}]
        hosts = self._pick(([], [], HOSTS[:1], HOSTS[1:]))
        return http_route(self._pick(("r1", "r2", "r3")), *rules, Parents=parents, Hostnames=hosts)

    def _ingress(self) -> Json:
        protocol = self._pick(("http", "tcp"))
        services = self._named()[: 2 if protocol == "http" else 1]
        listeners = [{"Port": self._pick((1, 2)), "Protocol": protocol, "Services": services}]
        return {"Name": "ingress", "Listeners": listeners}

    def _exports(self) -> Json:
        services = [row | {"Consumers": [{"Peer": "acme"}]} for row in self._named()]
        return {"Name": "default", "Services": services}

    def _resolver(self) -> Json:
        name, other = self._random.sample(SERVICES, 2)
        links = ({"Redirect": {"Service": other}}, {"Failover": {"*": {"Service": other}}})
        return {"Name": name, **self._pick((*links, {"ConnectTimeout": "3s"}))}

    def _router(self) -> Json:
        name, other = self._random.sample(SERVICES, 2)
        match = {"HTTP": {"PathPrefix": self._pick(PATHS[1:])}}
        return {"Name": name, "Routes": [{"Match": match, "Destination": {"Service": other}}]}

    def _splitter(self) -> Json:
        splits = [{"Service": name, "Weight": 50} for name in SERVICES]
        return {"Name": self._pick(SERVICES), "Splits": splits}

    def _files(self) -> Json:
        return {"Name": "files", "Certificate": "/tls/a.pem", "PrivateKey": self._pick(PATHS[1:])}

    def _order(self) -> Json:
        email = self._pick(("a@example.com", "b@example.com"))
        name = self._pick(("first", "second"))
        return {"Name": name, "Hostnames": ["a.test"], "AgreeToTerms": True, "Email": email}

    def _gateway_policy(self) -> Json:
        return {"Name": self._pick(("edge", "ingress")), "IdleTimeout": self._pick(("5s", "1m"))}

    def _shared_keys(self) -> Json:
        prefix = self._pick(("a/", "a/b/", "c/"))
        return {"Name": self._pick(("first", "second")), "Prefix": prefix, "AllBranches": True}
