"""Large bodies over HTTP: of callers who may not write, and as large as they are taken of those who may."""

from __future__ import annotations

import json
from collections.abc import Callable

from bench.hold.scenario import Scenario, concurrent, repeated
from bench.hold.senders import Send, Target
from bench.hold.state import MANAGER, NOBODY

_REFUSED_BYTES, _TAKEN_BYTES = 8_000_000, 1_000_000
_CONNECTIONS = 5
"""On which those who may write send their bodies in parallel."""
_NODE = {"Node": "large", "Address": "10.0.0.1"}
_REGISTER = "/v1/catalog/register"


def _list(field: str, item: object, **others: object) -> Callable[[int], bytes]:
    """Makes an object with a long list."""
    return lambda size: repeated(field, item, size, **others)


def _map(field: str, **others: object) -> Callable[[int], bytes]:
    """Makes an object with a large map."""
    return lambda size: json.dumps(
        {**others, field: {f"key-{number}": "value" for number in range(size // 25)}}
    ).encode()


def _within(field: str, inner: Callable[[int], bytes], **others: object) -> Callable[[int], bytes]:
    """Makes an object that holds another one."""
    return lambda size: (
        json.dumps(others)[:-1].encode() + f', "{field}": '.encode() + inner(size) + b"}"
    )


def _rules(size: int) -> bytes:
    return b'key "a" { policy = "read" }\n' * (size // 34)


_BODIES: tuple[tuple[str, str, str, Callable[[int], bytes]], ...] = (
    ("checks", "PUT", _REGISTER, _list("Checks", {}, **_NODE)),
    ("tags", "PUT", _REGISTER, _within("Service", _list("Tags", "a", Service="large"), **_NODE)),
    ("node meta", "PUT", _REGISTER, _map("NodeMeta", **_NODE)),
    ("checks of a local service", "PUT", "/v1/agent/service/register",
     _list("Checks", {}, Name="large")),
    ("a token's policies", "PUT", "/v1/acl/token", _list("Policies", {})),
    ("a role's identities", "PUT", "/v1/acl/role", _list("ServiceIdentities", {}, Name="large")),
    ("a policy's rules", "PUT", "/v1/acl/policy",
     lambda size: json.dumps({"Name": "large", "Rules": _rules(size).decode()}).encode()),
    ("rules to translate", "POST", "/v1/acl/rules/translate", _rules),
    ("permissions to check", "POST", "/v1/internal/acl/authorize",
     lambda size: b"[" + b"{}," * (size // 3) + b"{}]"),
    ("a prepared query's tags", "POST", "/v1/query",
     _within("Service", _list("Tags", "a", Service="web"), Name="large")),
    ("a router's routes", "PUT", "/v1/config", _list("Routes", {}, Kind="service-router", Name="web")),
    ("a session's checks", "PUT", "/v1/session/create", _list("NodeChecks", "a")),
    ("coordinates", "PUT", "/v1/coordinate/update",
     _within("Coord", _list("Vec", 0.5), Node="node-1")),
    ("overrides of a chain", "POST", "/v1/discovery-chain/web", _map("OverrideMeshGateway")),
    ("an intention's meta", "POST", "/v1/connect/intentions", _map("Meta")),
    ("settings of the CA", "PUT", "/v1/connect/ca/configuration", _map("Config")),
    ("opening brackets", "PUT", _REGISTER, lambda size: b"[" * size),
    ("digits", "PUT", _REGISTER, lambda size: b'{"Port":' + b"1" * size + b"}"),
    ("escaped text", "PUT", _REGISTER, lambda size: b'{"Node":"' + b"\\u0041" * (size // 6) + b'"}'),
    ("equal names", "PUT", _REGISTER, lambda size: b"{" + b'"Node":"a",' * (size // 11) + b'"Node":""}'),
)  # fmt: skip

_ADMINISTRATIVE = ("a policy's rules", "rules to translate", "settings of the CA")


def _upload(method: str, path: str, body: Callable[[int], bytes], who: str) -> Send:
    size, count = (_REFUSED_BYTES, 1) if who == NOBODY else (_TAKEN_BYTES, _CONNECTIONS)

    def send(target: Target) -> str:
        return concurrent(method, path, body(size), count=count, who=who)(target)

    return send


HTTP_BODIES = (
    *(
        Scenario(f"8 MB of {name}", NOBODY, _upload(*request, NOBODY), short=name == "checks")
        for name, *request in _BODIES
    ),
    *(
        Scenario(f"{_CONNECTIONS} x 1 MB of {name}", MANAGER, _upload(*request, MANAGER),
                 short=name == "checks", administrative=name in _ADMINISTRATIVE)
        for name, *request in _BODIES
    ),
)  # fmt: skip
