"""A sidecar connects before the handshake only while its application is down. The time is virtual."""

import asyncio
import json
import socket
from contextlib import closing
from copy import replace

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2

from proconsul.mesh.envoy.resources import TYPE_PREFIX, ResourceSet
from proconsul.mesh.proxycfg.host import HostMonitor
from proconsul.net import netlink
from proconsul.runtime.scope import TaskScope
from tests.support.imports_support import caller, decoded
from tests.support.proxy_support import ENVIRONMENT, Agent, running_agent
from tests.support.simulation import envoy_rules as rules

pytestmark = pytest.mark.virtual_time


async def waits_for_handshake(seen: list[ResourceSet]) -> bool:
    await asyncio.sleep(1)
    (listener,) = decoded(seen[-1], Listener).values()
    proxy = rules.settings(rules.select_chain(listener, "tls", "any.name", ("h2",)).filters[-1])
    return bool(proxy.upstream_connect_mode == tcp_proxy_pb2.ON_DOWNSTREAM_TLS_HANDSHAKE)


def test_the_name_of_an_upstream_does_not_hide_a_stopped_application() -> None:
    with socket.create_server(("127.0.0.1", 0)) as application:
        port = application.getsockname()[1]
        with (
            socket.create_server(("127.128.0.1", port)),
            closing(netlink.ListenerLookup(["127.0.0.1"])) as lookup,
        ):
            assert lookup.listens(port)
            application.close()
            assert not lookup.listens(port)


async def test_only_a_port_that_has_lost_its_listener_is_dialled_early(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    listening = set[int]()
    monkeypatch.setattr(netlink.ListenerLookup, "listens", lambda _, port: port in listening)
    async with TaskScope("proxies") as scope:
        seen = Agent(scope, replace(ENVIRONMENT, host=HostMonitor())).serve(caller())
        assert await waits_for_handshake(seen)  # the application may be in a container
        listening.add(80)
        assert await waits_for_handshake(seen)
        listening.clear()
        assert not await waits_for_handshake(seen)
        listening.add(80)
        assert await waits_for_handshake(seen)


async def test_a_custom_public_listener_waits_too() -> None:
    proxy = {"@type": TYPE_PREFIX + tcp_proxy_pb2.TcpProxy.DESCRIPTOR.full_name}
    listener = {"name": "own", "filter_chains": [{"filters": [{"typed_config": proxy}]}]}
    async with running_agent() as agent:
        seen = agent.serve(caller(config={"envoy_public_listener_json": json.dumps(listener)}))
        assert await waits_for_handshake(seen)
