"""Which source addresses a server publishes for its gateways (docs/design/tunnels.md)."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.federation.transport.locator import Gateway
from proconsul.federation.transport.source_addresses import SourceAddresses
from proconsul.runtime.scope import TaskScope

pytestmark = pytest.mark.virtual_time
ADVERTISED = "10.0.0.2"
NODE = "10.5.0.1"


async def published(tags: dict[str, str], *connections: tuple[str, str]) -> dict[str, str]:
    """Returns the tags after connections (gateway, source). The local gateways are a, b and c."""
    sources = SourceAddresses(Mock(known=lambda _: [Gateway((host, 1)) for host in "abc"]))
    member = Mock(address=(ADVERTISED, 8301), tags=tags)
    lan = Mock(local=lambda: member, update_tags=AsyncMock(side_effect=tags.update))
    async with TaskScope("test") as scope:
        _ = scope.supervise("publish", partial(sources.publish, lan, NODE))
        for gateway, source in connections:
            sources.connected((gateway, 1), source)
            await asyncio.sleep(1)
    return tags


async def test_an_ordinary_server_publishes_nothing() -> None:
    assert not await published({}, ("a", ADVERTISED), ("b", "127.0.0.1"), ("remote", "10.1.0.1"))


async def test_the_newest_sources_are_published_until_their_routes_change() -> None:
    connections = ("a", "10.1.0.1"), ("b", "10.2.0.1"), ("c", "10.3.0.1")
    assert await published({}, *connections) == {"source_ips": "10.2.0.1,10.3.0.1"}
    assert await published({}, connections[0], ("a", ADVERTISED)) == {"source_ips": ""}


async def test_a_pod_publishes_its_node() -> None:
    assert (await published({"k8s": "consul"}, ("a", ADVERTISED)))["host_ip"] == NODE
