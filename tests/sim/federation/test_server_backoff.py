"""A client whose servers refuse connections: all of its callers share one backoff for each server."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import pytest

from proconsul.domain.options import ServiceSpecificRequest
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, DialStage, HopError
from proconsul.rpc.methods import HEALTH_SERVICE_NODES
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import server_and_client, starts_from, three_servers_and_client
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

WATCHES = 10


class Watches:
    """Ten blocking queries of a client, which are repeated immediately after an error."""

    def __init__(self, client: Machine) -> None:
        self._client = client
        self.errors: list[str] = []
        self.instances: dict[int, int] = {}
        for number in range(WATCHES):
            _ = client.running["agent"].create_task(self._follow(number))
        client.federation.sleep(1)

    async def _follow(self, number: int) -> None:
        index = 0
        while True:
            request = ServiceSpecificRequest(
                datacenter="dc1",
                service_name=f"web{number}",
                token=self._client.token,
                min_query_index=index,
            )
            try:
                response = await self._client.agent.core.call(HEALTH_SERVICE_NODES, request)
            except ProconsulError as error:
                self.errors.append(str(error))
            else:
                index = response.index
                self.instances[number] = len(response.nodes or ())


@contextmanager
def refusing(client: Machine, *servers: str) -> Iterator[Counter[str]]:
    """Breaks the client's connections, and yields its dials by server. Gossip keeps working."""
    dials = Counter[str]()
    connect = DirectDialer.connect
    own = client.agent.core._snapshots._dialer

    async def refuse(dialer: DirectDialer, to: Destination, deadline: float) -> Any:
        dials[to.node] += dialer is own
        if dialer is own and to.node in servers:
            await asyncio.sleep(0.001)
            raise HopError(DialStage.DIAL, to.datacenter, "connection refused")
        return await connect(dialer, to, deadline)

    async def disconnect() -> None:
        client.agent.core.pool.disconnect("dc1")

    with patch.object(DirectDialer, "connect", refuse):
        client.wait(disconnect(), unit="agent")
        yield dials


@contextmanager
def recorded_calls(client: Machine) -> Iterator[Counter[str]]:
    """Yields the client's attempts by method, whether they reach a server or not."""
    calls = Counter[str]()
    pool = client.agent.core.pool
    rpc = pool.rpc

    def record(to: Destination, method: str, *arguments: Any) -> Any:
        calls[method] += 1
        return rpc(to, method, *arguments)

    with patch.object(pool, "rpc", record):
        yield calls


@pytest.mark.ci
@starts_from(server_and_client)
def test_watches_share_their_attempts_report_errors_and_find_the_server_again(
    federation: Federation,
) -> None:
    client = federation["c1"]
    watches = Watches(client)
    with recorded_calls(client) as calls:
        with refusing(client, "s1") as dials:
            federation.sleep(10)
        assert 5 < dials["s1"] <= 23
        assert max(calls.values()) <= dials["s1"] + 3
        assert len(watches.errors) == WATCHES
        assert all("connection refused" in error for error in watches.errors)
        instance = {"Node": "n", "Address": "10.9.9.9", "Service": {"Service": "web0"}}
        federation["s1"].put("/v1/catalog/register", instance)
        federation.sleep(1.2)
    assert watches.instances[0] == 1
    assert calls[HEALTH_SERVICE_NODES.name] == 0


@pytest.mark.ci
@pytest.mark.parametrize("working", ["s1", "s2", "s3"])
@starts_from(three_servers_and_client)
def test_a_call_moves_to_the_next_server_without_a_pause(
    federation: Federation, working: str
) -> None:
    client = federation["c1"]
    with refusing(client, *{"s1", "s2", "s3"} - {working}) as dials:
        began = federation.now
        client.put("/v1/kv/a")
        assert federation.now - began < 0.1
        federation.sleep(2)
        client.put("/v1/kv/a")
    assert max(dials.values()) == 1


@pytest.mark.ci
@starts_from(server_and_client)
def test_gossip_ends_the_long_pause_of_a_large_datacenter(federation: Federation) -> None:
    client = federation["c1"]
    client.agent.core._backoff._members = lambda: 5000
    watches = Watches(client)
    with refusing(client, "s1") as dials:
        federation.sleep(32)
    assert dials["s1"] <= 9
    assert len(watches.errors) == 4 * WATCHES
    lan = federation["s1"].agent.core.lan
    federation["s1"].wait(lan.update_tags({"restarted": "1"}), unit="agent")
    federation.sleep(1)
    assert len(client.agent.core.pool) == 1
