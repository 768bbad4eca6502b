"""The agent's cache: hits, refreshes, waiting, errors, limits."""

import asyncio
import gc
import random
import tracemalloc
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.catalog.types import (
    CheckServiceNode,
    HealthCheck,
    IndexedCheckServiceNodes,
    Node,
    NodeService,
)
from proconsul.domain.errors import AclNotFoundError, NoServersError
from proconsul.domain.options import DatacentersRequest, ServiceSpecificRequest
from proconsul.reads.agent_cache import cache as cache_module
from proconsul.reads.agent_cache import entries as cache_entries
from proconsul.reads.agent_cache import types as cache_types
from proconsul.reads.agent_cache.cache import Cache, CacheMeta
from proconsul.reads.agent_cache.types import DATACENTERS, HEALTH_SERVICES
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.clients import client
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import CacheOptions
from proconsul.telemetry.metrics import Metrics
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(10)


REQUEST = ServiceSpecificRequest(datacenter="dc1", service_name="web", service_tags=["b", "a"])


class Servers:
    """Answer blocking queries; `index` moves by `change`."""

    def __init__(self) -> None:
        self.index = 5
        self.calls: list[Any] = []
        self.error: Exception | None = None
        self._changed = asyncio.Event()
        self.authorizer: Authorizer | None = AllowAll()
        self.nodes: list[CheckServiceNode] | None = None

    async def permissions(self, _token: str) -> Authorizer | None:
        return self.authorizer

    def change(self, error: Exception | None = None) -> None:
        self.index += 1
        self.error = error
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def rpc(self, method: Method, request: Any) -> Any:
        self.calls.append(request)
        if method == methods.CATALOG_LIST_DATACENTERS:
            return [f"dc{len(self.calls)}"]
        if request.min_query_index >= self.index:
            await self._changed.wait()
        if self.error is not None:
            raise self.error
        return IndexedCheckServiceNodes(index=self.index, nodes=self.nodes)


@asynccontextmanager
async def running_cache(
    options: CacheOptions | None = None,
) -> AsyncIterator[tuple[Cache, Servers]]:
    servers = Servers()
    async with TaskScope("test") as scope:
        cache = Cache(
            servers.rpc,
            scope,
            random.Random(1),
            Metrics(),
            options or CacheOptions(),
            servers.permissions,
        )
        yield cache, servers
        cache.close()


async def test_a_second_request_is_a_hit_and_is_kept_fresh() -> None:
    async with running_cache() as (cache, servers):
        first = await cache.get(HEALTH_SERVICES, REQUEST)
        assert (first[0].index, first[1].hit) == (5, False)
        other_order = replace_(REQUEST, service_tags=["a", "b"])
        value, meta = await cache.get(HEALTH_SERVICES, other_order)
        assert (value, meta.hit, meta.age_s, meta.index) == (first[0], True, 0.0, 5)
        await until(lambda: len(servers.calls) > 1)
        assert servers.calls[1].min_query_index == 5
        assert servers.calls[1].max_query_time_ns == 600 * 10**9
        assert all(call.allow_stale for call in servers.calls)
        servers.change()
        await until(lambda: servers.calls[-1].min_query_index == 6)
        assert (await cache.get(HEALTH_SERVICES, REQUEST))[0].index == 6


async def test_other_requests_are_other_entries() -> None:
    async with running_cache() as (cache, _):
        for changes in (
            {},
            {"token": "t"},
            {"datacenter": "dc2"},
            {"filter": "x"},
            {"connect": True},
        ):
            _, meta = await cache.get(HEALTH_SERVICES, replace_(REQUEST, **changes))
            assert not meta.hit
        same = ("max_age_ns", 1), ("must_revalidate", True), ("use_cache", True)
        for name, value in same:
            _, meta = await cache.get(HEALTH_SERVICES, replace_(REQUEST, **{name: value}))
            assert meta.hit  # what is kept fresh need not be revalidated
        assert len(cache) == 5


async def test_waiting_for_a_newer_response() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        waiting = asyncio.ensure_future(
            cache.get(HEALTH_SERVICES, replace_(REQUEST, min_query_index=5))
        )
        await pass_iterations()
        assert not waiting.done()
        servers.change()
        value, meta = await waiting
        assert (value.index, meta.hit) == (6, False)
        short = replace_(REQUEST, min_query_index=6, max_query_time_ns=10**6)
        value, meta = await cache.get(HEALTH_SERVICES, short)
        assert (value.index, meta.hit, meta.index) == (6, False, 6)


async def test_errors_keep_the_old_response_and_report_its_age() -> None:
    async with running_cache() as (cache, servers):
        servers.error = NoServersError()
        with pytest.raises(NoServersError):
            await cache.get(HEALTH_SERVICES, REQUEST)
        servers.error = None
        value, _ = await cache.get(HEALTH_SERVICES, REQUEST)
        servers.change(NoServersError())
        meta = CacheMeta()
        while not meta.age_s:  # until the refresh has failed; the test's deadline bounds it
            await asyncio.sleep(0.001)
            again, meta = await cache.get(HEALTH_SERVICES, REQUEST)
            assert again is value
            assert meta.hit


async def test_failing_refreshes_back_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_module, "QUERY_RETRY_S", 30.0)
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        servers.change(NoServersError())
        await until(lambda: len(servers.calls) >= 5)
        await pass_iterations()
        # The first response, three immediate failures, and one after which it waits.
        assert len(servers.calls) == 1 + cache_module.BACKOFF_AFTER + 1


@pytest.mark.asyncio_loop  # the clock of uvloop counts whole milliseconds
async def test_responses_that_nobody_refreshes() -> None:
    async with running_cache() as (cache, servers):
        request = DatacentersRequest()
        assert (await cache.get(DATACENTERS, request))[0] == ["dc1"]
        value, meta = await cache.get(DATACENTERS, replace_(request, token="x"))
        assert (value, meta.hit) == (["dc1"], True)
        assert meta.age_s > 0
        # Even the new response is older than this by the time that it is returned.
        aged, meta = await cache.get(DATACENTERS, replace_(request, max_age_ns=1))
        assert (aged, meta.hit) == (["dc2"], False)
        forced, _ = await cache.get(DATACENTERS, replace_(request, must_revalidate=True))
        assert forced == ["dc3"]
        assert len(servers.calls) == 3


async def test_entries_nobody_requests_expire() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(replace(HEALTH_SERVICES, ttl_s=0.02), REQUEST)
        await until(lambda: len(cache) == 0)
        servers.change()
        calls = len(servers.calls)
        await pass_iterations()
        assert len(servers.calls) == calls


async def test_the_least_recently_used_entry_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_entries, "ENTRIES_MAX", 2)
    async with running_cache() as (cache, _):
        for name in ("a", "b", "a", "c"):
            await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name=name))
        assert len(cache) == 2
        assert (await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name="a")))[1].hit
        assert not (await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name="b")))[1].hit


async def test_a_response_that_nobody_requests_is_refreshed_a_few_times_only() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        for _ in range(10):
            await pass_iterations()
            servers.change()
        assert len(servers.calls) == 1 + cache_module.UNREAD_UPDATES_MAX
        assert len(cache) == 0


async def test_a_response_that_is_requested_between_changes_is_kept_fresh() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        for _ in range(10):
            servers.change()
            await pass_iterations()
            assert (await cache.get(HEALTH_SERVICES, REQUEST))[1].hit


async def test_a_client_that_requests_much_evicts_its_own_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cache_entries, "ENTRIES_PER_CLIENT_MAX", 2)
    async with running_cache() as (cache, _):
        client.set("10.0.0.1")
        await cache.get(HEALTH_SERVICES, REQUEST)
        client.set("10.0.0.2")
        for name in "abcde":
            await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name=name))
        assert len(cache) == 3
        assert (await cache.get(HEALTH_SERVICES, REQUEST))[1].hit


async def test_requests_beyond_the_capacity_go_to_the_servers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cache_entries, "ENTRIES_PER_CLIENT_MAX", 1)
    async with running_cache() as (cache, servers):
        client.set("10.0.0.1")
        wait = replace_(REQUEST, min_query_index=5)
        waiting = asyncio.ensure_future(cache.get(HEALTH_SERVICES, wait))
        await pass_iterations()
        value, meta = await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name="other"))
        assert (value.index, meta.hit, len(cache)) == (5, False, 1)
        servers.change()
        assert (await waiting)[0].index == 6


async def test_large_responses_evict_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_entries, "BYTES_MAX", 50_000)
    async with running_cache() as (cache, servers):
        servers.nodes = [CheckServiceNode(Node(node="n" * 20), NodeService())] * 100
        for name in "abcdef":
            await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name=name))
        assert 0 < len(cache) < 4


async def test_a_long_tag_counts_wherever_it_stands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_entries, "BYTES_MAX", 1 << 20)
    async with running_cache() as (cache, servers):
        servers.nodes = [
            CheckServiceNode(Node(node="n"), NodeService(tags=["a", "x" * 60_000]))
        ] * 10
        for name in "abcdef":
            await cache.get(HEALTH_SERVICES, replace_(REQUEST, service_name=name))
        assert len(cache) == 1


def test_of_a_million_tags_only_a_few_are_measured() -> None:
    measured = list[str]()

    class Tag(str):
        __slots__ = ()

        def __len__(self) -> int:  # type: ignore[explicit-override]  # only counts the calls
            measured.append(self)
            return 9

    size = cache_entries._estimated_bytes({"web": [Tag()] * 1_000_000})
    assert size == pytest.approx(10_000_000, rel=0.01)
    assert len(measured) <= 256


async def test_a_response_is_measured_without_encoding_it() -> None:
    checks = [HealthCheck(service_tags=["x" * 60_000])] * 1024
    async with running_cache() as (cache, servers):
        servers.nodes = [CheckServiceNode(Node(node="n"), NodeService(), checks)] * 3
        tracemalloc.start()
        try:
            await cache.get(HEALTH_SERVICES, REQUEST)
            assert tracemalloc.get_traced_memory()[1] < 1 << 20
        finally:
            tracemalloc.stop()


async def test_nothing_is_cached_for_tokens_that_may_not_read_it() -> None:
    async with running_cache() as (cache, servers):
        servers.authorizer = Authorizer(NO_RULES, default_allow=False)
        for _ in range(2):
            _, meta = await cache.get(HEALTH_SERVICES, REQUEST)
            assert not meta.hit
        assert len(cache) == 0


def test_no_kind_of_response_is_refreshed_for_a_token_without_permissions() -> None:
    match = SimpleNamespace(entries=[SimpleNamespace(name="web")])
    request = SimpleNamespace(service_name="web", name="web", node="n1", match=match, peer_name="")
    kinds = [kind for kind in vars(cache_types).values() if isinstance(kind, cache_types.CacheType)]
    nothing = Authorizer(NO_RULES, default_allow=False)
    everything = Authorizer(NO_RULES, default_allow=True)
    for kind in kinds:
        assert kind.may_read(everything, request), kind.name
        if kind.refresh and kind.depends_on_permissions:
            assert not kind.may_read(nothing, request), kind.name


async def test_fetches_of_an_entry_are_limited() -> None:
    async with running_cache(CacheOptions(entry_fetch_rate=0.5, entry_fetch_max_burst=2)) as (
        cache,
        servers,
    ):
        await cache.get(HEALTH_SERVICES, REQUEST)
        for _ in range(20):
            servers.change()
            await pass_iterations()
        assert len(servers.calls) == 2


async def pass_iterations() -> None:
    """More loop iterations than anything that does not wait for time needs."""
    for _ in range(20):
        await asyncio.sleep(0)


def replace_(request: Any, **changes: Any) -> Any:
    fields = {name: getattr(request, name) for name in request.__struct_fields__}
    return type(request)(**{**fields, **changes})


async def test_a_token_that_is_gone_gets_nothing_from_memory() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        servers.authorizer = None
        servers.error = AclNotFoundError()
        with pytest.raises(AclNotFoundError):
            await cache.get(HEALTH_SERVICES, REQUEST)


async def test_other_permissions_have_the_servers_queried_anew() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        servers.authorizer = AllowAll()
        _, meta = await cache.get(HEALTH_SERVICES, REQUEST)
        assert not meta.hit
        _, meta = await cache.get(HEALTH_SERVICES, REQUEST)
        assert meta.hit


@pytest.mark.virtual_time
async def test_a_request_that_waited_is_authorized_again() -> None:
    async with running_cache() as (cache, servers):
        await cache.get(HEALTH_SERVICES, REQUEST)
        wait = {"min_query_index": 5, "max_query_time_ns": 20_000_000}
        waiting = asyncio.ensure_future(cache.get(HEALTH_SERVICES, replace_(REQUEST, **wait)))
        await pass_iterations()
        servers.authorizer = None
        servers.error = AclNotFoundError()
        with pytest.raises(AclNotFoundError):
            await waiting


async def test_only_servers_resolve_a_token_that_is_unknown_here() -> None:
    async with running_cache() as (cache, servers):
        servers.authorizer = None
        for _ in range(2):
            _, meta = await cache.get(HEALTH_SERVICES, REQUEST)
            assert not meta.hit


async def test_long_requests_count_against_the_memory_of_the_cache(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cache_entries, "BYTES_MAX", 1 << 20)
    async with running_cache() as (cache, _):
        for number in range(50):
            await cache.get(HEALTH_SERVICES, replace(REQUEST, filter=f"{number:60000}"))
        assert 0 < len(cache) <= 8


async def test_the_task_of_a_removed_entry_is_freed_without_the_garbage_collector() -> None:
    gc.disable()
    try:
        async with running_cache() as (cache, servers):
            await cache.get(HEALTH_SERVICES, REQUEST)
            await until(lambda: len(servers.calls) > 1)
            (task,) = (
                weakref.ref(task) for task in asyncio.all_tasks() if "cache" in task.get_name()
            )
            cache._entries.remove(next(iter(cache._entries)))
            for _ in range(20):
                await asyncio.sleep(0)
            assert task() is None
    finally:
        gc.enable()
