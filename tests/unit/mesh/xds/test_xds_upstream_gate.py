"""A sidecar's upstreams stay closed until the firewall of its machine guards them."""

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.mesh.envoy.listeners import Bind, new_listener
from proconsul.mesh.envoy.resources import LISTENER, ResourceSet, XdsResource
from proconsul.mesh.xds import upstream_gate
from proconsul.mesh.xds.upstream_gate import UpstreamGate
from proconsul.util import closed_upstreams
from tests.unit.mesh.xds.test_xds_server import request, serving


def listener(name: str, port: int, direction: str) -> XdsResource:
    message = new_listener(Bind(name, "127.0.0.1", port), direction)
    message.filter_chains.add(filters=[{"name": "tcp_proxy"}])
    return XdsResource.of(name, message)


RESOURCES = ResourceSet.of([listener("own", 21000, "INBOUND"), listener("db", 20000, "OUTBOUND")])


@pytest.fixture(autouse=True)
def _own_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(closed_upstreams, "FILE", tmp_path / "closed-upstreams")
    monkeypatch.setattr(upstream_gate, "POLL_S", 0.01)


def test_only_an_envoy_that_names_its_instance_depends_on_the_file() -> None:
    assert (UpstreamGate("").is_closed, UpstreamGate("web").is_closed) == (False, True)
    closed_upstreams.FILE.write_text("web-v2\n")
    assert (UpstreamGate("web-v2").is_closed, UpstreamGate("web").is_closed) == (True, False)
    assert UpstreamGate("web").filter(RESOURCES) is RESOURCES


async def test_the_upstreams_lead_nowhere_until_the_file_allows_it() -> None:
    async def watch(*_: object) -> AsyncGenerator[ResourceSet]:
        yield RESOURCES
        await asyncio.Event().wait()

    async def forwarding(call: Any) -> dict[str, bool]:
        response = await call.read()
        await call.write(request(LISTENER, response_nonce=response.nonce))
        rows = {row.name: Listener.FromString(row.resource.value) for row in response.resources}
        return {
            name: any(chain.filters for chain in row.filter_chains) for name, row in rows.items()
        }

    async with serving(watch) as (_, dial):
        call = dial()
        first = request(LISTENER, "web-sidecar-proxy")
        first.node.metadata[closed_upstreams.NODE_KEY] = "web"
        await call.write(first)
        assert await forwarding(call) == {"own": True, "db": False}
        closed_upstreams.FILE.write_text("")
        assert await forwarding(call) == {"db": True}
