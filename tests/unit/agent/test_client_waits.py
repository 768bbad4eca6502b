"""A client that has just started knows no server: calls wait for one instead of failing immediately."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.app.server import Server
from proconsul.domain import errors
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.errors import TransportError
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import LOOPBACK, client, running, server_config


async def test_a_call_waits_until_a_server_is_found() -> None:
    server = Server(server_config("s1"), Metrics())
    caller = client("c1", rpc_hold_timeout_s=10.0)
    try:
        await server.start()
        await caller.start()
        early = asyncio.ensure_future(
            caller.call(methods.CATALOG_LIST_NODES, DCSpecificRequest(datacenter="dc1"))
        )
        await asyncio.sleep(0)
        assert not early.done()
        await caller.lan.join([f"{LOOPBACK}:{server.lan.local().address[1]}"])
        response = await early
        assert response.index
    finally:
        await caller.aclose()
        await server.aclose()


async def test_without_a_server_the_call_fails_with_consuls_message() -> None:
    """It counts once, and as a failure (Consul #19721)."""
    caller = client("c1", rpc_hold_timeout_s=0.1)
    try:
        await caller.start()
        with pytest.raises(errors.NoServersError, match=r"^No known Consul servers$"):
            await caller.call(methods.CATALOG_LIST_NODES, DCSpecificRequest(datacenter="dc1"))
        count = caller.metrics.counter
        assert count("consul.client.rpc") == count("consul.client.rpc.failed") == 1
    finally:
        await caller.aclose()


async def test_a_query_does_not_block_again_after_a_broken_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def break_once(*_: Any) -> bytes:
        monkeypatch.undo()
        raise TransportError("EOF", safe_to_retry=False)

    caller = client("c1", rpc_hold_timeout_s=10.0)
    async with running(Server(server_config("s1"), Metrics()), caller), asyncio.timeout(60):
        first = await caller.call(methods.PREPARED_QUERY_LIST, DCSpecificRequest(datacenter="dc1"))
        monkeypatch.setattr(caller.pool, "rpc", break_once)
        request = DCSpecificRequest(datacenter="dc1", min_query_index=first.index)
        assert (await caller.call(methods.PREPARED_QUERY_LIST, request)).index == first.index


async def test_a_client_advertises_its_reconnect_timeout() -> None:
    """Consul #8781"""
    agent = client("c1", advertise_reconnect_timeout_s=900.0)
    try:
        await agent.start()
        assert agent.lan.local().tags["rc_tm"] == "15m0s"
    finally:
        await agent.aclose()


async def test_a_call_has_the_configured_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Consul #14965"""
    agent = client("c1", rpc_hold_timeout_s=10.0, rpc_client_timeout_s=1000.0)
    async with running(Server(server_config("s1"), Metrics()), agent):
        monkeypatch.setattr(agent.pool, "rpc", rpc := Mock(wraps=agent.pool.rpc))
        began = asyncio.get_running_loop().time()
        await agent.call(methods.PREPARED_QUERY_LIST, DCSpecificRequest(datacenter="dc1"))
        assert max(call.args[3] for call in rpc.call_args_list) >= began + 1000
