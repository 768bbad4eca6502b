"""Settings of the HTTP profile whose effect takes minutes or hours to show (docs/design/calls.md)."""

import pytest
import re2
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
)
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy

from proconsul.mesh.envoy.clusters import TCP_USER_TIMEOUT
from proconsul.mesh.envoy.resources import LISTENER, ROUTE
from tests.unit.mesh.proxycfg.test_api_gateway import edge
from tests.unit.mesh.proxycfg.test_sidecar_resources import first_chain

pytestmark = pytest.mark.virtual_time


async def public_filter(protocol: str) -> bytes:
    chain = await first_chain("public", config={"protocol": protocol})
    return bytes(chain.filters[-1].typed_config.value)


async def test_silence_ends_nothing_inside_the_mesh() -> None:
    proxy = TcpProxy.FromString(await public_filter("tcp"))
    manager = HttpConnectionManager.FromString(await public_filter("http"))
    assert proxy.HasField("idle_timeout")
    assert manager.HasField("stream_idle_timeout")
    assert proxy.idle_timeout.ToNanoseconds() == manager.stream_idle_timeout.ToNanoseconds() == 0


async def test_every_upgrade_except_websocket_is_ignored() -> None:
    manager = HttpConnectionManager.FromString(await public_filter("http"))
    ignored = [row.safe_regex.regex for row in manager.http_protocol_options.ignore_http_11_upgrade]
    names = ("TLS/1.2", "h2c", "websockeT", "websockey", "xebsocket", "websocket2", "web")
    kept = [name for name in names if not any(re2.fullmatch(row, name) for row in ignored)]
    assert kept == ["websockeT"]
    assert [row.upgrade_type for row in manager.upgrade_configs] == ["websocket"]


async def test_the_edge_limits_idle_visitors_but_no_call() -> None:
    async with edge() as cluster:
        resources = await cluster.resources()
    routes = RouteConfiguration.FromString(resources.of_type(ROUTE)["80"].body)
    (action,) = (row.route for row in routes.virtual_hosts[0].routes if row.HasField("route"))
    assert action.HasField("timeout")
    assert action.timeout.seconds == action.retry_policy.per_try_timeout.seconds == 0
    listener = Listener.FromString(resources.of_type(LISTENER)["http:0.0.0.0:80"].body)
    assert {row.name: row.int_value for row in listener.socket_options}[TCP_USER_TIMEOUT] == 300_000
    lingers_s = {}
    for chain in listener.filter_chains:
        manager = HttpConnectionManager.FromString(chain.filters[-1].typed_config.value)
        assert manager.stream_idle_timeout.seconds == 300
        assert manager.request_headers_timeout.seconds == 30
        alpn = "".join(chain.filter_chain_match.application_protocols)
        lingers_s[alpn] = manager.delayed_close_timeout.seconds
    assert lingers_s == {"": 0, "h2c": 300}
