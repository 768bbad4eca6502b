"""Config entries overlaid onto proxies: the merge, and what follows changes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.agent.services.central_config import CentralConfig
from proconsul.agent.services.persisted import Persisted
from proconsul.agent.services.stored import StoredDefaults
from proconsul.domain.catalog.types import (
    ConnectProxyConfig,
    ExposeConfig,
    ExposePath,
    MeshGatewayConfig,
    NodeService,
    Upstream,
)
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse, UpstreamConfig
from proconsul.domain.mesh.config_entries.resolve import merged
from proconsul.domain.mesh.requests import ServiceConfigRequest, ServiceId
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.util.errors import ProconsulError
from tests.support.services_support import tokens
from tests.support.waiting import until

PROXY = NodeService(
    id="p", service="web-proxy", kind="connect-proxy",
    proxy=ConnectProxyConfig(
        destination_service_name="web", destination_service_id="web1",
        config={"own": 1, "empty": "", "deep": {"x": 1, "zero": 0}},
        upstreams=[
            Upstream(destination_type="service", destination_name="db", config={"a": "b"}),
            Upstream(destination_type="prepared_query", destination_name="db"),
            Upstream(destination_name="other", mesh_gateway=MeshGatewayConfig("none")),
        ],
    ),
)  # fmt: skip
DEFAULTS = ServiceConfigResponse(
    index=7,
    proxy_config={"own": 2, "empty": "x", "deep": {"x": 2, "y": 3, "zero": 4}, "protocol": "grpc"},
    upstream_id_configs=[UpstreamConfig(ServiceId("db"), {"protocol": "http"})],
    mesh_gateway=MeshGatewayConfig("local"),
    expose=ExposeConfig(checks=True, paths=[ExposePath(path="/p")]),
)


def test_registered_values_stay_and_empty_ones_are_filled() -> None:
    proxy = merged(PROXY, DEFAULTS).proxy
    assert proxy.config == {
        "own": 1, "empty": "x", "deep": {"x": 1, "y": 3, "zero": 4}, "protocol": "grpc",
    }  # fmt: skip
    assert proxy.mesh_gateway.mode == "local"
    assert proxy.expose == DEFAULTS.expose
    upstreams = proxy.upstreams or []
    db, query, other = upstreams
    assert (db.config, db.mesh_gateway.mode) == ({"a": "b", "protocol": "http"}, "local")
    assert query == (PROXY.proxy.upstreams or [])[1], "config entries say nothing of queries"
    assert (other.config, other.mesh_gateway.mode) == (None, "none")


def test_without_defaults_nothing_changes() -> None:
    assert merged(PROXY, None) is PROXY
    assert merged(PROXY, ServiceConfigResponse()) == PROXY


class Servers:
    """Responds as the servers would, and lets the test change the response."""

    def __init__(self) -> None:
        self.response = DEFAULTS
        self.requests: list[ServiceConfigRequest] = []
        self.error: Exception | None = None
        self.changed = asyncio.Event()

    async def __call__(self, method: Method, request: ServiceConfigRequest) -> Any:
        assert method == methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG
        self.requests.append(request)
        if self.error is not None:
            raise self.error
        while request.min_query_index >= self.response.index:
            self.changed.clear()
            await self.changed.wait()
        return self.response


@asynccontextmanager
async def central_config(
    *,
    enabled: bool = True,
    data_dir: Path | None = None,
) -> AsyncIterator[tuple[Servers, CentralConfig, list[NodeService]]]:
    servers = Servers()
    seen: list[NodeService] = []
    scope = TaskScope("test")
    files = Persisted(data_dir)
    config = CentralConfig(
        "dc1", servers, scope, tokens(agent="agent"), lambda service, _: seen.append(service),
        files=files, enabled=enabled,
    )  # fmt: skip
    try:
        yield servers, config, seen
    finally:
        await scope.aclose()
        await files.flushed()


async def test_a_proxy_is_registered_complete_and_follows_changes() -> None:
    async with central_config() as (servers, config, seen):
        fetched = await config.fetch(PROXY, "token")
        assert config.registered(PROXY, "token", fetched) == merged(PROXY, DEFAULTS)
        request = servers.requests[0]
        assert (request.name, request.token, request.min_query_index) == ("web", "token", 0)
        assert [upstream.id for upstream in request.upstream_ids or ()] == ["db", "other"]
        await until(lambda: servers.requests[-1].min_query_index == 7)
        assert seen == []
        servers.response = replace(DEFAULTS, index=9, mesh_gateway=MeshGatewayConfig("remote"))
        servers.changed.set()
        await until(lambda: seen)
        assert seen[0].proxy.mesh_gateway.mode == "remote"
        config.removed("p")
        count = len(servers.requests)
        servers.response = replace(DEFAULTS, index=11)
        servers.changed.set()
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(servers.requests) == count


async def test_nothing_is_kept_about_a_proxy_whose_registration_is_refused() -> None:
    async with central_config() as (_, config, _):
        assert await config.fetch(PROXY, "") == DEFAULTS
        assert not config._defaults


async def test_a_gateway_queries_by_its_own_name_with_the_agents_token() -> None:
    async with central_config() as (servers, config, _):
        await config.fetch(NodeService(id="g", service="gw", kind="mesh-gateway"), "")
        assert (servers.requests[0].name, servers.requests[0].token) == ("gw", "agent")


async def test_a_registration_waits_for_the_servers_and_fails_without() -> None:
    async with central_config() as (servers, config, _):
        servers.error = ProconsulError("No known Consul servers")
        with pytest.raises(
            ProconsulError,
            match='could not retrieve initial service_defaults config for service "p": No known',
        ):
            await config.fetch(PROXY, "")
        config.registered(PROXY, "")  # from a file, at start: what comes later is added
        await until(lambda: len(servers.requests) > 1)
        servers.error = None
        await until(lambda: servers.requests[-1].min_query_index == 7)


@pytest.mark.parametrize("enabled", [True, False])
async def test_other_services_are_none_of_its_business(enabled: bool) -> None:
    async with central_config(enabled=enabled) as (servers, config, _):
        plain = NodeService(id="web", service="web")
        service = plain if enabled else PROXY
        await config.fetch(service, "")
        assert config.registered(service, "") is service
        await asyncio.sleep(0)
        assert servers.requests == []


async def test_a_proxy_from_before_a_restart_can_wait_for_its_defaults() -> None:
    async with central_config() as (_, config, seen):
        assert config.registered(PROXY, "") == PROXY
        await config.wait_for_defaults(PROXY.id)
        assert seen == [merged(PROXY, DEFAULTS)]


async def test_a_proxy_without_the_id_of_an_instance_is_registered_without_servers() -> None:
    async with central_config() as (servers, config, seen):
        proxy = replace(PROXY, proxy=replace(PROXY.proxy, destination_service_id=""))
        servers.error = ProconsulError("No known Consul servers")
        assert config.registered(proxy, "", await config.fetch(proxy, "")) == proxy
        servers.error = None
        await until(lambda: seen == [merged(proxy, DEFAULTS)])


@pytest.mark.parametrize(("name", "is_kept"), [("web", True), ("other", False)])
async def test_a_proxy_of_the_same_service_keeps_its_defaults_across_a_restart(
    name: str, is_kept: bool, tmp_path: Path
) -> None:
    async with central_config(data_dir=tmp_path) as (_, config, _):
        config.registered(PROXY, "", DEFAULTS)
    async with central_config(data_dir=tmp_path) as (servers, config, seen):
        servers.error = ProconsulError("No known Consul servers")
        proxy = replace(PROXY.proxy, destination_service_name=name)
        config.registered(replace(PROXY, proxy=proxy), "")
        config.restore()
        assert seen == ([merged(PROXY, DEFAULTS)] if is_kept else [])
    assert any(Persisted(tmp_path).defaults()) == is_kept


@pytest.mark.parametrize("damaged", [b"", b"\x01", DEFAULTS.to_wire()[:-9]])
async def test_damaged_defaults_do_not_stop_the_agent(damaged: bytes, tmp_path: Path) -> None:
    async with central_config(data_dir=tmp_path) as (_, config, seen):
        files = Persisted(tmp_path)
        files.save_defaults(StoredDefaults("p", "web", damaged))
        await files.flushed()
        config.registered(PROXY, "")
        config.restore()
        assert seen == []
