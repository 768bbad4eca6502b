"""Requests with very long lists, maps and parameters get short errors, and crash no handler."""

import json
import urllib.parse
from collections import defaultdict
from typing import Any
from unittest.mock import Mock, patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proconsul.domain.errors import PermissionDeniedError
from proconsul.interfaces.http.query import unescape
from proconsul.interfaces.http.routes import routes
from proconsul.reads.agent_cache.types import CacheType
from proconsul.runtime.clients import ANONYMOUS, client
from tests.support.blocking import run_blocking
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import get, make, put, send_request
from tests.support.line_counts import Lines

ITEMS = 12_000
LINES_MAX = ITEMS
"""A loop over all items exceeds this, however little it does."""
MAP = {f"A{number:x}": None for number in range(ITEMS)}
OBJECTS: list[Any] = [{}] * ITEMS
SERVICE = "/v1/agent/service/register"


async def lines_of(method: str, target: str, body: Any = None, **headers: str) -> int:
    """Returns the lines of the busiest loop iteration. A first request keeps imports out of the count."""
    lines = Lines("util/nesting.py")
    agent = FakeAgent()  # that is a part of parsing
    agent.responses = defaultdict(PermissionDeniedError)
    api, _ = make(agent, acl_enabled=True)
    text = "" if body is None else json.dumps(body)
    await send_request(api, method, target, text, **headers)
    return await lines.busiest_iteration(send_request(api, method, target, text, **headers))


def survives(method: str, target: str, body: Any) -> bool:
    """Returns True if the request ends without an unexpected exception."""
    agent: Any = FakeAgent()
    agent.responses = defaultdict(PermissionDeniedError)
    agent.connect = Mock(authorize=Mock(side_effect=PermissionDeniedError))
    with patch("proconsul.interfaces.http.api.log") as log:
        run_blocking(
            send_request(make(agent, acl_enabled=True)[0], method, target, json.dumps(body))
        )
    return not log.exception.called


WRITES = [
    (method, route.pattern + "x" * route.pattern.endswith("/"))
    for route in routes().values()
    for method in route.methods
    if method in {"PUT", "POST"}
    and route.pattern not in {"/v1/snapshot", "/v1/snapshot/dry-run", "/v1/acl/rules/translate"}
]


@pytest.mark.ci
@pytest.mark.parametrize(("method", "path"), WRITES)
def test_every_endpoint_survives_a_long_body(method: str, path: str) -> None:
    target = f"{path}?source=a&destination=b"
    for body in (MAP, [MAP], OBJECTS, {"Kind": "proxy-defaults", **MAP}):
        assert survives(method, target, body)


def _sidecar(**fields: Any) -> dict[str, Any]:
    return {"Name": "web", "Connect": {"SidecarService": fields}}


NESTED = {
    "upstreams": ("PUT", SERVICE, {"Name": "web", "Proxy": {"Upstreams": OBJECTS}}),
    "an upstream": ("PUT", SERVICE, {"Name": "web", "Proxy": {"Upstreams": [MAP]}}),
    "a proxy": ("PUT", SERVICE, {"Name": "web", "Proxy": MAP}),
    "a list for a proxy": ("PUT", SERVICE, {"Name": "web", "Proxy": [0] * ITEMS}),
    "ports": ("PUT", SERVICE, {"Name": "web", "Ports": OBJECTS}),
    "a port": ("PUT", SERVICE, {"Name": "web", "Ports": [MAP]}),
    "a sidecar": ("PUT", SERVICE, _sidecar(**MAP)),
    "checks of a sidecar": ("PUT", SERVICE, _sidecar(Checks=OBJECTS[:1000])),
    "upstreams of a sidecar": ("PUT", SERVICE, _sidecar(Proxy={"Upstreams": OBJECTS})),
    "headers": ("PUT", "/v1/agent/check/register", {"Header": MAP}),
    "targets": ("POST", "/v1/query", {"Service": {"Failover": {"Targets": OBJECTS}}}),
    "a target": ("POST", "/v1/query", {"Service": {"Failover": {"Targets": [MAP]}}}),
    "a failover": ("POST", "/v1/query", {"Service": {"Failover": {"Targets": [], **MAP}}}),
    "checks of a session": ("PUT", "/v1/session/create", {"ServiceChecks": OBJECTS}),
    "checks of a remote session": ("PUT", "/v1/session/create?dc=b", {"ServiceChecks": OBJECTS}),
    "routes": ("PUT", "/v1/config", {"Kind": "service-router", "Routes": [0] * ITEMS}),
    "unknown keys": ("PUT", "/v1/config", {"Kind": "service-router", "Routes": [{"a": 1}] * ITEMS}),
    "overrides": ("POST", "/v1/discovery-chain/web", {"OverrideMeshGateway": MAP}),
    "policies": ("PUT", "/v1/acl/token", {"Policies": OBJECTS}),
    "permissions": ("POST", "/v1/connect/intentions", {"Permissions": OBJECTS}),
    "settings of the CA": ("PUT", "/v1/connect/ca/configuration", {"Config": MAP}),
    "checks of a node": ("PUT", "/v1/catalog/register", {"Checks": OBJECTS}),
    "an operation": ("PUT", "/v1/txn", [{"Node": {"Node": {"Meta": MAP}}}]),
}


@pytest.mark.ci
@pytest.mark.parametrize("name", NESTED)
def test_long_lists_and_maps_within_a_body_crash_no_handler(name: str) -> None:
    assert survives(*NESTED[name])


@pytest.mark.parametrize(
    ("target", "headers"),
    [
        ("/v1/kv/a?max_stale=" + "%E2%82%AC" * 6000, {}),
        ("/v1/kv/" + "%41" * 20_000, {}),
        ("/v1/kv/a", {"cache_control": "," * 60_000}),
        ("/v1/agent/metrics", {"accept": "," * 60_000}),
    ],
    ids=["escapes in a parameter", "escapes in the path", "cache-control", "accept"],
)
async def test_long_parameters_and_headers_are_not_walked(
    target: str, headers: dict[str, str]
) -> None:
    assert await lines_of("GET", target, **headers) < LINES_MAX


@pytest.mark.parametrize("item", [{"Datacenters": [[]] * 3000}, {f"k{n}": 1 for n in range(3000)}])
def test_an_error_about_a_config_entry_is_shorter_than_the_entry(item: dict[str, Any]) -> None:
    entry = {"Kind": "service-resolver", "Name": "x", "Failover": {"A" * 16_000: item}}
    response = put(make()[0], "/v1/config", entry)
    assert response.status == 400
    assert len(response.body) < 8000


@given(
    st.lists(
        st.sampled_from([b"%5c", b"%25", b"%fF", b"%C3%a9", b"\\", b"n", b"x41", b"\xff", b"\n"])
    )
)
def test_escapes_are_decoded_as_urllib_does(chunks: list[bytes]) -> None:
    raw = b"".join(chunks)
    assert unescape(raw) == urllib.parse.unquote_to_bytes(raw).decode("utf-8", "surrogateescape")


def test_invented_tokens_count_as_one_client_and_share_the_roots() -> None:
    class Cache:
        async def get(self, kind: CacheType, request: Any) -> Any:
            keys.add(kind.key(request))
            clients.append(client.get())
            raise PermissionDeniedError

    keys = set[Any]()
    clients = list[Any]()
    api, agent = make(acl_enabled=True)
    agent.cache = Cache()  # type: ignore[attr-defined]
    for query in ("token=bad&filter=a", "filter=b", "token=good"):
        get(api, f"/v1/agent/connect/ca/roots?{query}")
    assert clients == [ANONYMOUS, ANONYMOUS, ("127.0.0.1", "good")]
    assert len(keys) == 1
