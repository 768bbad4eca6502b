"""Writes that change nothing for a reader neither reach the log nor end its blocking query."""

import asyncio
from copy import replace
from typing import Any

from proconsul.app.server import Server
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import running, server_config


async def write(server: Server, name: str, op: str = "", **fields: Any) -> bool:
    entry = from_map({"Kind": "service-defaults", "Name": name, **fields})
    return await server.call(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest(op, "dc1", entry))


async def test_writing_the_same_entry_again_keeps_its_index() -> None:
    """Consul #12321."""
    async with running(server := Server(server_config("s1", bootstrap=True), Metrics())):
        for fields in (
            {"Protocol": "http", "Meta": {"b": "1", "a": "2"}},
            {"Kind": "proxy-defaults", "Config": {"b": "x", "a": [1.5]}},
            {"Kind": "service-resolver", "ConnectTimeout": "3s"},
            {"Kind": "service-intentions", "Sources": [{"Name": "a", "Action": "allow"}]},
        ):
            await write(server, "global", **fields)
            before = server.store.config_entries.all().index
            assert await write(server, "global", **fields)
            assert not await write(server, "global", "upsert-cas", **fields)
            assert server.store.config_entries.all().index == before, fields


async def test_blocking_queries_wait_through_the_entries_of_other_services() -> None:
    """Consul #12110, #12362, #12512."""
    reads: dict[Any, Any] = {
        methods.CONFIG_ENTRY_GET: m.ConfigEntryQuery(kind="service-defaults", name="web"),
        methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG: m.ServiceConfigRequest(name="web"),
        methods.DISCOVERY_CHAIN_GET: m.DiscoveryChainRequest(name="web"),
    }
    server = Server(server_config("s1", bootstrap=True, connect_enabled=True), Metrics())
    async with running(server), asyncio.timeout(30):
        await server.context.consistent_read()
        await write(server, "first")
        waiting = []
        for method, request in reads.items():
            index = (await server.call(method, request)).index
            waiting.append(
                asyncio.ensure_future(server.call(method, replace(request, min_query_index=index)))
            )
        await server.context.barrier()  # the queries have begun to wait
        await write(server, "other", Protocol="http")
        await write(server, "another", Protocol="http")
        await write(server, "web", Protocol="grpc")
        for query in waiting:
            assert "grpc" in repr(await query)
