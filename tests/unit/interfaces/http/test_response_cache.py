"""Which responses are cached, for how long, and how many."""

import asyncio
import re
import tracemalloc
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.acl.requests import ACLPolicyBatchSetRequest, ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.catalog.coordinate import Coordinate, CoordinateUpdateRequest
from proconsul.domain.catalog.types import (
    CRITICAL,
    PASSING,
    DeregisterRequest,
    HealthCheck,
    NodeService,
)
from proconsul.domain.kv.types import KeyRequest
from proconsul.domain.log.messages import MessageType
from proconsul.interfaces.http import response_cache
from proconsul.interfaces.http.response_cache import KEY_BYTES_MAX
from proconsul.interfaces.http.routes import OPERATIONS, build_api
from proconsul.net.http import Response
from proconsul.reads.cache import ENTRY_FRACTION
from proconsul.reads.exchange import Exchange
from proconsul.rpc import methods
from proconsul.rpc.dependencies import Dependencies
from proconsul.settings.limits import Rates
from proconsul.state.kv import COMMITS_COMPARED_MAX
from proconsul.telemetry.recording import MetricsRecording
from tests.support.endpoint_support import registration
from tests.support.http_in_memory import HttpInMemory, read_request

POLICY = "5a000000-0000-0000-0000-000000000001"


@asynccontextmanager
async def _http_with_a_key(**options: Any) -> AsyncIterator[HttpInMemory]:
    http = HttpInMemory(**options)
    http.put("k", b"v")
    yield http


async def _twice(http: HttpInMemory, path: str) -> None:
    for _ in range(2):
        await http.send_request(path)


async def test_a_response_is_cached_when_its_request_comes_for_the_second_time() -> None:
    async with _http_with_a_key() as http:
        first = await http.send_request("/v1/kv/k")
        assert http.lookup("/v1/kv/k") is None
        await http.send_request("/v1/kv/k")
        again = http.lookup("/v1/kv/k")
        assert again is not None
        assert (again.status, again.head, again.body) == (200, first.head, first.body)


async def test_the_cached_paths_are_those_whose_handlers_query_a_cacheable_method(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The responses of a missing path would never be stored."""
    http = HttpInMemory(has_all_reads=True)
    monkeypatch.setattr(http.api, "_finish_later", lambda coroutine, *_: coroutine)
    paths = set()
    for operation in OPERATIONS:
        if operation.method == "GET":
            path = re.sub(r":\w+", "any", operation.path)
            exchange = Exchange(None, None)
            with exchange:
                result = http.api(read_request(f"{path}?{operation.example_query}"))
            if not isinstance(result, Response):
                result.close()  # The cache, too, decides before the handler waits.
            if exchange.is_cacheable:
                paths.add(f"/v1/{path.split('/')[2]}/".encode())
    assert paths == set(response_cache.CACHED_PATHS)


async def test_a_configured_header_is_not_mistaken_for_the_contact_to_the_leader() -> None:
    async with _http_with_a_key() as http:
        headers = {"X-Consul-Knownleader": "unknown", "X-Frame-Options": "DENY"}
        config = replace(
            http.api.config, http=replace(http.api.config.http, response_headers=headers)
        )
        http.serve(build_api(http.api.agent, config))
        first = await http.send_request("/v1/kv/k")
        await http.send_request("/v1/kv/k")
        again = http.lookup("/v1/kv/k")
        assert again is not None
        assert b"X-Frame-Options: DENY" in again.head
        assert again.head == first.head


def _register(service: str, status: str = PASSING) -> Callable[[HttpInMemory], None]:
    check = HealthCheck(node=service, check_id="up", status=status, service_id=service)
    instance = NodeService(id=service, service=service)
    request = registration(node=service, service=instance, checks=[check])
    return lambda http: http.apply(MessageType.REGISTER, request)


def _move(http: HttpInMemory) -> None:
    coord = Coordinate([0.1] * 8, 0.1, 0.0, 0.0)
    http.apply(
        MessageType.COORDINATE_BATCH_UPDATE, [CoordinateUpdateRequest(node="web", coord=coord)]
    )


@pytest.mark.parametrize(
    ("path", "survived", "ending"),
    [
        ("kv/k", lambda http: http.put("other", b"v"), lambda http: http.put("k", b"v2")),
        ("kv/a/?keys", lambda http: http.put("b", b"v"), lambda http: http.put("a/2", b"v")),
        ("kv/a/?recurse", _register("db"), lambda http: http.put("a/1", b"v2")),
        ("kv/missing", _register("db"), lambda http: http.put("other", b"v")),
        ("health/service/web", _register("db", CRITICAL), _register("web", CRITICAL)),
        ("catalog/service/web", _register("db"), _register("web", CRITICAL)),
        ("health/checks/web", lambda http: http.put("k", b"v2"), _register("db", CRITICAL)),
        ("catalog/services", lambda http: http.put("k", b"v2"), _register("db")),
        ("catalog/nodes", _register("web", CRITICAL), _register("db")),
        ("catalog/nodes?near=web", lambda _http: None, _move),
    ],
)
async def test_a_response_survives_writes_that_change_neither_its_value_nor_its_index(
    path: str, survived: Callable[[HttpInMemory], None], ending: Callable[[HttpInMemory], None]
) -> None:
    async with _http_with_a_key() as http:
        http.put("a/1", b"v")
        _register("web")(http)
        await _twice(http, f"/v1/{path}")
        survived(http)
        assert http.lookup(f"/v1/{path}") is not None
        ending(http)
        assert http.lookup(f"/v1/{path}") is None


async def test_a_list_of_keys_ends_after_many_writes_elsewhere() -> None:
    async with _http_with_a_key() as http:
        http.put("a/1", b"v")
        await _twice(http, "/v1/kv/a/?keys")
        for number in range(COMMITS_COMPARED_MAX):
            http.put("other", b"%d" % number)
        assert http.lookup("/v1/kv/a/?keys") is not None
        http.put("other", b"")
        assert http.lookup("/v1/kv/a/?keys") is None


async def test_a_missing_service_is_found_as_soon_as_it_exists_under_a_name_that_may_be_read() -> (
    None
):
    """Rights distinguish upper and lower case, and services do not."""
    async with _http_with_a_key(acls=True) as http:
        rules = 'service "Web" { policy = "read" } node_prefix "" { policy = "read" }'
        policy = ACLPolicy(id=POLICY, name="p", rules=rules)
        token = ACLToken("a", "t1", policies=[ACLLink(POLICY)])
        http.apply(MessageType.ACL_POLICY_SET, ACLPolicyBatchSetRequest([policy]))
        http.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token]))
        _register("db")(http)
        http.apply(MessageType.DEREGISTER, DeregisterRequest(node="db"))
        for _ in range(2):
            response = await http.send_request("/v1/health/service/web", "t1")
        assert response.body == b"[]"
        assert http.lookup("/v1/health/service/web", "t1") is not None
        _register("Web")(http)
        assert http.lookup("/v1/health/service/web", "t1") is None
        assert (await http.send_request("/v1/health/service/web", "t1")).body != b"[]"


@pytest.mark.parametrize(
    "change",
    [
        lambda http: setattr(http, "is_leader", False),
        lambda http: setattr(http, "whole", False),
        lambda http: setattr(http, "is_leaving", True),
        lambda http: setattr(http, "default_token", "other"),
        lambda http: http.core.limit.change(100.0, 10),
        lambda http: http.request_limits.change(Rates("permissive", 10, 10)),
    ],
    ids=["steps down", "is not whole", "leaves", "other token", "rpc_rate", "request_limits"],
)
async def test_changes_invalidate_a_response(change: Callable[[HttpInMemory], None]) -> None:
    async with _http_with_a_key() as http:
        await _twice(http, "/v1/kv/k")
        assert http.lookup("/v1/kv/k") is not None
        change(http)
        assert http.lookup("/v1/kv/k") is None


async def test_a_follower_reports_the_present_age_of_a_stale_response() -> None:
    async with _http_with_a_key() as http:
        http.is_leader = False
        await _twice(http, "/v1/kv/k?stale")
        for age_ms, is_known in ((3, b"true"), (70, b"false")):
            http.age_ns = age_ms * 1_000_000
            response = http.lookup("/v1/kv/k?stale")
            assert response is not None
            expected = b"X-Consul-Knownleader: %b\r\nX-Consul-Lastcontact: %d\r\n"
            assert expected % (is_known, age_ms) in response.head


@pytest.mark.parametrize(
    "path",
    [
        "/v1/session/list", "/v1/kv/k?index=5&wait=1ms", "/v1/kv/k?dc=dc2", "/v1/kv/k?index=x",
        "/v1/operator/raft/configuration", "/v1/kv/" + "k" * KEY_BYTES_MAX,
    ],
)  # fmt: skip
async def test_some_responses_are_never_cached(path: str) -> None:
    async with _http_with_a_key() as http:
        http.context.raft.leader = None
        for _ in range(4):
            await http.send_request(path)
        assert len(http.cache) == 0


async def test_a_cached_response_counts_like_any_other() -> None:
    async with _http_with_a_key() as http:

        def counts() -> dict[str, int]:
            summary = http.metrics.summary()
            return {
                metric["Name"]: metric["Count"]
                for metric in summary["Counters"] + summary["Samples"]
            }

        path = "/v1/catalog/service/web"
        await _twice(http, path)
        before = counts()
        assert http.lookup(path) is not None
        assert counts() == {name: count // 2 * 3 for name, count in before.items()} | {
            "consul.read_cache.miss": 2,
            "consul.read_cache.hit": 1,
        }
        assert "consul.api.http" in before
        assert "consul.catalog.service.query" in before


async def test_memory_is_bounded_and_the_least_recently_used_response_is_evicted() -> None:
    async with _http_with_a_key(bytes_max=200_000) as http:
        http.put("large", bytes(200_000 // ENTRY_FRACTION))
        await _twice(http, "/v1/kv/large?raw")
        assert len(http.cache) == 0
        await _twice(http, "/v1/kv/k")
        for number in range(200):
            await _twice(http, f"/v1/kv/k?{number}")
            assert http.lookup("/v1/kv/k") is not None
        assert 10 < len(http.cache) < 110
        assert http.lookup("/v1/kv/k?0") is None
        assert http.lookup("/v1/kv/k?199") is not None


async def test_work_that_a_request_leaves_behind_changes_nothing_about_its_response() -> None:
    """Tasks have the context of the request that started them."""
    async with _http_with_a_key() as http:
        with Dependencies() as dependencies, MetricsRecording() as counted:
            assert (
                http.core.try_rpc(methods.KVS_GET, KeyRequest(datacenter="dc1", key="k"))
                is not None
            )
            later = asyncio.create_task(http.core.rpc(methods.KVS_GET, KeyRequest(key="other")))
        watch = dependencies.watch
        counters = list(counted.counters)
        await later
        assert dependencies.are_complete
        assert (dependencies.watch, counted.counters) == (watch, counters)


@pytest.mark.parametrize("path", ["/v1/kv/k", "/v1/kv/k?consistent"])
async def test_a_tracing_header_does_not_defeat_the_cache(path: str) -> None:
    http = HttpInMemory()
    for number in range(10):
        request = read_request(path, port=1000 + number)
        request.headers[b"traceparent"] = b"%d" % number
        await http.send(request)
    assert http.evaluations == 2
    samples = http.metrics.summary()["Samples"]
    assert [row["Count"] for row in samples if row["Name"] == "consul.api.http"] == [10]


async def test_a_response_is_not_stored_if_its_handler_reads_a_header_outside_the_key() -> None:
    http: Any = HttpInMemory()
    api = http.api
    http.api = lambda request: request.header(b"accept-language") or api(request)
    await _twice(http, "/v1/kv/k")
    assert len(http.cache) == 0


def test_handlers_read_headers_only_by_the_method_that_notes_them() -> None:
    files = Path(response_cache.__file__).parent.rglob("*.py")
    direct = [file.name for file in files if re.search(r"request\.headers\b", file.read_text())]
    assert direct == ["response_cache.py"]


async def test_reads_that_never_repeat_evict_nothing() -> None:
    http = HttpInMemory(bytes_max=100_000)
    await _twice(http, "/v1/kv/k")
    for number in range(200):
        await http.send_request(f"/v1/kv/{number}")
    assert http.lookup("/v1/kv/k") is not None


@pytest.mark.ci
@pytest.mark.parametrize(
    "path", ["kv/k", "health/service/web?" + "tag=ab&" * 40], ids=["key", "tags"]
)
async def test_a_full_cache_takes_about_the_memory_of_its_limit(path: str) -> None:
    http = HttpInMemory(bytes_max=500_000)
    await _twice(http, f"/v1/{path}")
    tracemalloc.start()
    try:
        for number in range(300):
            await _twice(http, f"/v1/{path}{number}")
        full = tracemalloc.get_traced_memory()[0]
        del http.cache
        assert 250_000 < full - tracemalloc.get_traced_memory()[0] < 600_000
    finally:
        tracemalloc.stop()
