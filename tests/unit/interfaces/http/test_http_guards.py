"""The exact limits of requests, and the settings that decide which ones reach a handler."""

from itertools import product
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import NOBODY, UNPRIVILEGED_BYTES_MAX, UNPRIVILEGED_VALUES_MAX
from proconsul.domain.catalog.types import IndexedNodes
from proconsul.domain.golang.parse import estimate_values
from proconsul.domain.options import QueryOptions
from proconsul.interfaces.http.api import BODY_BYTES_MAX, HttpApi, Route, complete
from proconsul.net.http import Request, Response
from proconsul.rpc import methods
from proconsul.rpc.filters import UNPRIVILEGED_FILTER_CHARS_MAX
from proconsul.rpc.table import Cost
from tests.support.configs import runtime_config
from tests.support.http_fake_agent import META, FakeAgent
from tests.support.http_requests import get, make, send_request
from tests.unit.interfaces.http.test_http_large_bodies import Guarded


def accepting(agent: Any = None, *, has_own_body_limit: bool = False, **settings: Any) -> HttpApi:
    """Returns an API whose only handler accepts everything. By default, no token may do anything."""
    route = Route(
        "/v1/",
        Cost.POINT,
        ("GET", "PUT", "DELETE"),
        lambda _api, _req: Response(200),
        has_own_body_limit=has_own_body_limit,
    )
    config = runtime_config(acl_enabled=True, **settings)
    return HttpApi(agent or Guarded(NOBODY), config, {route.pattern: route})


async def test_only_an_anonymous_caller_needs_permissions_for_a_long_filter() -> None:
    api = accepting()
    for token, excess in product(("", "valid"), (0, 1)):
        target = "/v1/x?filter=" + "a" * (UNPRIVILEGED_FILTER_CHARS_MAX + excess)
        response = await send_request(api, "GET", target, x_consul_token=token)
        assert response.status == (403 if excess and not token else 200)


@pytest.mark.parametrize(("excess", "status"), [(0, 200), (1, 403)])
async def test_a_token_without_permissions_may_send_a_body_up_to_both_limits(
    excess: int, status: int
) -> None:
    commas = b"," * (UNPRIVILEGED_VALUES_MAX - estimate_values(b"") + excess)
    for body in (b"x" * (UNPRIVILEGED_BYTES_MAX + excess), commas):
        assert (await send_request(accepting(), "PUT", "/v1/x", body)).status == status


async def test_only_a_route_with_its_own_limit_takes_more_than_the_largest_body() -> None:
    for has_own_limit, excess in product((False, True), (0, 1)):
        api = accepting(FakeAgent(), has_own_body_limit=has_own_limit)
        response = await send_request(api, "PUT", "/v1/x", b"x" * (BODY_BYTES_MAX + excess))
        assert response.status == (413 if excess and not has_own_limit else 200)


@pytest.mark.parametrize(
    ("target", "size", "status"),
    [(b"/v1/kv/a", 10, None), (b"/v1/kv/a", 11, 413), (b"/v1/snapshots", 1, None)],
)
def test_a_body_is_refused_in_advance_only_above_its_limit(
    target: bytes, size: int, status: int | None
) -> None:
    request = Request("PUT", target, ("127.0.0.1", 5))
    request.content_length = size
    refusal = accepting(kv_max_value_size=10).admit(request)
    assert (refusal and refusal.status) == status


@pytest.mark.parametrize(
    ("address", "directory", "status"),
    [("127.0.0.1", "", 200), ("192.0.2.1", "/run/x", 403), ("", "/run/x", 200), ("", "", 500)],
)
async def test_a_caller_without_an_address_is_local_only_beside_the_directory_of_sockets(
    address: str, directory: str, status: int
) -> None:
    api = accepting(allow_write_http_from=("127.0.0.0/8",), unix_sockets_directory=directory)
    assert (await complete(api(Request("PUT", b"/v1/x", (address, 5))))).status == status


@pytest.mark.parametrize(
    ("method", "path", "removes"),
    [
        ("PUT", "x", False),
        ("DELETE", "x", True),
        ("PUT", "agent/service/deregister", True),
        ("PUT", "agent/check/deregister", True),
    ],
)
async def test_an_unprintable_path_passes_only_for_a_removal_or_without_the_filter(
    method: str, path: str, removes: bool
) -> None:
    for is_off in (False, True):
        api = accepting(disable_http_unprintable_char_filter=is_off)
        response = await send_request(api, method, f"/v1/{path}/a%0Ab")
        assert response.status == (200 if removes or is_off else 400)


@pytest.mark.parametrize("policy", ["allow", "deny"])
def test_responses_name_the_default_policy(policy: str) -> None:
    head = get(accepting(acl_default_policy=policy), "/v1/x").head
    assert f"X-Consul-Default-Acl-Policy: {policy}\r\n".encode() in head


def test_a_blocked_request_is_logged_and_a_malformed_one_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    api = accepting(block_endpoints=("/v1/blocked",))
    assert (get(api, "/v1/x?ns=other").status, caplog.text) == (400, "")
    assert get(api, "/v1/blocked").status == 403
    assert "blocked by agent configuration" in caplog.text


@pytest.mark.parametrize(
    ("query", "is_repeated"), [("stale", False), ("max_stale=5s", False), ("max_stale=4s", True)]
)
def test_a_local_response_is_fetched_from_the_leader_only_if_it_is_older_than_allowed(
    query: str, is_repeated: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    api, agent = make()
    local = IndexedNodes(last_contact_ns=5 * 10**9, **META)
    agent.responses[methods.CATALOG_LIST_NODES] = local
    monkeypatch.setattr(agent, "try_rpc", lambda *_: local)
    assert get(api, f"/v1/catalog/nodes?{query}").status == 200
    assert bool(agent.calls) == is_repeated


def test_the_setting_use_cache_overrules_a_request_for_a_cached_response() -> None:
    for is_allowed, is_requested in product((False, True), repeat=2):
        may_use = accepting(http_use_cache=is_allowed).may_use_cache(
            QueryOptions(use_cache=is_requested)
        )
        assert may_use == (is_allowed and is_requested)
