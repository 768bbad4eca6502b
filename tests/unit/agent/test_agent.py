import asyncio
import contextlib
import os
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from proconsul import CONSUL_VERSION
from proconsul.agent import agent as agent_module
from proconsul.agent.agent import Agent
from proconsul.agent.call_limit import CallLimit
from proconsul.agent.client import ClientCore
from proconsul.agent.local_state import LocalState
from proconsul.agent.tokens import AgentTokens
from proconsul.app.server import Server
from proconsul.app.server_core import ServerCore
from proconsul.cluster import pools
from proconsul.cluster.tags import NEW_LEADER_EVENT
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import (
    CheckDefinition,
    CheckType,
    DefinitionError,
    ServiceDefinition,
)
from proconsul.domain.errors import RateExceededError, RetryElsewhereError
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import SerfError, UserEvent
from proconsul.rpc import methods
from proconsul.settings.limits import Rates
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.configs import changed
from tests.support.durations import assert_brief
from tests.support.server_support import client, client_config, server_config, statuses
from tests.support.waiting import until

pytestmark = pytest.mark.deadline(20)


TTL = 30_000_000_000
WEB = ServiceDefinition(c.NodeService(service="web", port=80), (CheckType(ttl_ns=TTL),))


@pytest.fixture(autouse=True)
def _quick_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pools, "LEAVE_PROPAGATE_S", 0.2)


def _agent(name: str, data_dir: Path | None = None, *, server: bool = True) -> Agent:
    settings = client_config(
        name,
        server=server,
        advertise="127.0.0.1",
        data_dir=data_dir,
        ports_grpc=8502,
        reap_interval_s=0.05,
        sync_coordinate_interval_min_s=0.02,
        sync_coordinate_rate_target=0.0,
        deregister_interval_min_s=0.1,
    )

    core = (
        ServerCore(server_config(name), Metrics(), CallLimit(Metrics())) if server else client(name)
    )

    async def reload() -> None:
        reloads.append(name)

    reloads: list[str] = []
    agent = Agent(settings, Metrics(), core, AgentTokens(), reload)
    agent.reloads = reloads  # type: ignore[attr-defined]
    return agent


@contextlib.asynccontextmanager
async def _running(
    *agents: Agent, services: tuple[ServiceDefinition, ...] = ()
) -> AsyncIterator[None]:
    try:
        for agent in agents:
            await agent.start(services, [])
        yield
    finally:
        for agent in agents:
            await agent.aclose()


def _server(agent: Agent) -> Server:
    assert isinstance(agent.core, ServerCore)
    return agent.core.server


async def test_a_waiting_registration_delays_no_other_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither the event loop with the disk, nor others' registrations with the permissions of a token."""
    agent = _agent("s1", tmp_path)
    async with _running(agent, services=(WEB,)):
        threads: list[threading.Thread] = []
        monkeypatch.setattr(os, "fsync", lambda _file: threads.append(threading.current_thread()))
        known = agent.access.authorizer

        async def authorizer(token: str) -> Any:
            if token == "unknown":
                await asyncio.Event().wait()
            return await known(token)

        monkeypatch.setattr(agent.access, "authorizer", authorizer)
        strangers = [
            asyncio.ensure_future(agent.guarded.remove_service("web", "unknown")),
            asyncio.ensure_future(agent.guarded.remove_check("service:web", "unknown")),
            asyncio.ensure_future(agent.guarded.begin_maintenance("web", "", "unknown")),
        ]
        await asyncio.sleep(0)
        await agent.guarded.begin_maintenance("web", "", "")
        await agent.guarded.begin_maintenance(None, "", "")
        assert len(threads) >= 2
        assert threading.main_thread() not in threads
        for stranger in strangers:
            stranger.cancel()


async def test_registrations_reach_the_catalog_and_reports_follow(tmp_path: Path) -> None:
    agent = _agent("s1", tmp_path)
    async with _running(agent, services=(WEB,)):
        server = _server(agent)
        await until(lambda: statuses(server, "s1").get("service:web") == c.CRITICAL)
        await agent.guarded.update_ttl("service:web", c.PASSING, "fine", "")
        await until(lambda: statuses(server, "s1").get("service:web") == c.PASSING)
        await agent.guarded.begin_maintenance("web", "because", "")
        await agent.guarded.begin_maintenance(None, "", "")
        await until(lambda: c.NODE_MAINTENANCE in statuses(server, "s1"))
        await agent.guarded.add_check(CheckDefinition(name="disk", ttl_ns=TTL), token="")
        await until(lambda: "disk" in statuses(server, "s1"))
        await agent.guarded.remove_check("disk", "")
        changed = asyncio.ensure_future(agent.local.service_changed("web", 5.0))
        await asyncio.sleep(0)
        await agent.guarded.remove_service("web", "")
        await changed
        await agent.local.service_changed("web", 0.01)
        await until(lambda: set(statuses(server, "s1")) == {"serfHealth", c.NODE_MAINTENANCE})
        assert (await agent.access.services("")).rows == {}
        assert set((await agent.access.checks("")).rows) == {c.NODE_MAINTENANCE}
        assert await agent.access.visible_service("", "web") is None


def test_the_checks_of_thousands_of_instances_are_sorted_out_once() -> None:
    """`/v1/agent/health/service/name/` shows those of each instance; all were looked at for each."""
    local = LocalState("n1", 0)
    local.add_check(c.HealthCheck(check_id="node"), now=0)
    for number in range(2000):
        local.add_service(c.NodeService(id=f"w{number}", service="web"))
        local.add_check(c.HealthCheck(check_id=f"c{number}", service_id=f"w{number}"), now=0)

    def sorting_out() -> float:
        began = time.thread_time()
        checks_of = local.checks_for
        found = [[check.check_id for check in checks_of(f"w{number}")] for number in range(2000)]
        took_s = time.thread_time() - began
        assert found == [["node", f"c{number}"] for number in range(2000)]
        return took_s

    assert_brief(sorting_out, 0.2)


async def test_sidecars_that_are_registered_concurrently_get_different_ports(
    tmp_path: Path,
) -> None:
    agent = _agent("s1", tmp_path)
    async with _running(agent):
        connect = c.ServiceConnect(sidecar_service={})
        services = [c.NodeService(id=name, service=name, connect=connect) for name in "ab"]
        await asyncio.gather(
            *(
                agent.guarded.add_service(
                    ServiceDefinition(each), replace_existing_checks=False, token=""
                )
                for each in services
            )
        )
        assert len({each.port for each in agent.local.services().values() if each.kind}) == 2


async def test_a_service_that_is_critical_too_long_goes(tmp_path: Path) -> None:
    agent = _agent("s1", tmp_path)
    dying = CheckType(ttl_ns=TTL, deregister_critical_service_after_ns=1)
    async with _running(agent):
        definition = ServiceDefinition(c.NodeService(service="web"), (dying,))
        await agent.guarded.add_service(definition, replace_existing_checks=False, token="")
        await until(lambda: not agent.local.services())


async def test_others_are_served_while_a_registration_waits_for_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    served = threading.Event()
    fsync = os.fsync

    def slow(handle: int) -> None:
        assert served.wait(10), "the event loop waited for the disk"
        fsync(handle)

    async def serve(registrations: asyncio.Task[None]) -> None:
        for _ in range(100):
            await asyncio.sleep(0)
        assert not registrations.done()
        served.set()

    async def register(agent: Agent) -> None:
        await agent.guarded.add_service(WEB, replace_existing_checks=False, token="")
        await agent.guarded.add_check(CheckDefinition(name="disk", ttl_ns=TTL), token="")

    agent = _agent("s1", tmp_path)
    async with _running(agent):
        monkeypatch.setattr(os, "fsync", slow)
        registrations = asyncio.ensure_future(register(agent))
        await serve(registrations)
        await registrations
        assert {"service:web", "disk"} <= set((await agent.access.checks("")).rows)


async def test_views_for_http_and_info() -> None:
    agent = _agent("s1")
    async with _running(agent):
        await until(lambda: _server(agent).ready_for_consistent_reads)
        info = await agent.self_info("")
        assert info["Config"]["NodeName"] == "s1"
        assert info["Member"].name == "s1"
        assert info["xDS"]["SupportedProxies"]["envoy"]
        stats = agent.stats()
        assert stats["agent"]["check_ttls"] == "0"
        assert stats["raft"]["state"] == "Leader"
        assert [m.name for m in (await agent.membership.members(False, "")).rows] == ["s1"]
        assert list((await agent.membership.members(True, "")).rows) == []
        with pytest.raises(SerfError, match="Must be a server to join WAN"):
            await agent.membership.join("127.0.0.1:1", True, "")
        with pytest.raises(DefinitionError, match="No node found with name 'x'"):
            await agent.membership.force_leave("x", False, "")
        await agent.reload("")
        assert agent.reloads == ["s1"]  # type: ignore[attr-defined]


async def test_the_first_comparison_waits_for_the_first_probes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """But not for ever."""
    agent = _agent("c1", server=False)
    async with contextlib.aclosing(agent):
        begun: list[float] = []

        async def compare() -> None:
            begun.append(asyncio.get_running_loop().time())

        monkeypatch.setattr(agent.anti_entropy, "run", compare)
        loop = asyncio.get_running_loop()
        for timeout_s, result_after_s in ((30.0, 0.05), (0.05, 30.0)):
            monkeypatch.setattr(agent_module, "FIRST_PROBES_S", timeout_s)
            at = loop.time() + result_after_s
            monkeypatch.setattr(
                agent.registrations, "first_results", lambda at=at: loop.time() >= at
            )
            started = loop.time()
            await agent._synchronise()
            assert 0.04 <= begun[-1] - started < 10


async def test_reloaded_settings_reach_catalog_and_limits() -> None:
    first = _agent("s1")
    second = _agent("c1", server=False)
    async with _running(first, second):
        server = _server(first)
        plain = second.core
        assert isinstance(plain, ClientCore)
        host, port = server.lan.local().address
        await second.membership.join(f"{host}:{port}", False, "")
        await until(lambda: server.store.catalog.node("c1").value)
        assert not (await second.self_info(""))["DebugConfig"]["DiscardCheckOutput"]
        second.reconfigure(changed(second.settings, node_meta={"rack": "2"}, discard_output=True))
        second.anti_entropy.trigger_full()
        meta = {"consul-network-segment": "", "consul-version": CONSUL_VERSION, "rack": "2"}
        await until(lambda: _meta(server, "c1") == meta)
        assert (await second.self_info(""))["Meta"] == meta
        assert second.local.discard_output
        assert (await second.self_info(""))["DebugConfig"]["DiscardCheckOutput"]
        plain.limit.change(0.0, 0)
        request = DCSpecificRequest(datacenter="dc1")
        with pytest.raises(RateExceededError):
            await plain.call(methods.STATUS_LEADER, request)
        plain.limit.change(-1.0, 1)
        first.core.limit.change(0.0, 0)
        with pytest.raises(RateExceededError):
            await first.rpc(methods.STATUS_LEADER, request)
        with pytest.raises(RateExceededError):
            first.try_rpc(methods.STATUS_LEADER, request)  # a scan might have to wait
        first.core.limit.change(-1.0, 1)
        assert await plain.call(methods.STATUS_LEADER, request)


@pytest.mark.ci
async def test_requests_of_clients_are_limited_and_the_agents_own_calls_are_not() -> None:
    first = _agent("s1")
    second = _agent("c1", server=False)
    async with _running(first, second):
        server = _server(first)
        plain = second.core
        assert isinstance(plain, ClientCore)
        host, port = server.lan.local().address
        await second.membership.join(f"{host}:{port}", False, "")
        request = DCSpecificRequest(datacenter="dc1")
        await second.rpc(methods.CATALOG_LIST_NODES, request)
        server.routes.request_limits.change(Rates("enforcing", read_rate=0.0))
        assert first.try_rpc(methods.CATALOG_LIST_NODES, request) is None
        with pytest.raises(RetryElsewhereError):
            await first.rpc(methods.CATALOG_LIST_NODES, request)
        with pytest.raises(ProconsulError, match=RetryElsewhereError.MESSAGE):
            await second.rpc(methods.CATALOG_LIST_NODES, request)
        assert await server.call(methods.CATALOG_LIST_NODES, request)


def _meta(server: Server, node: str) -> object:
    row = server.store.catalog.node(node).value
    return row.meta if row is not None else None


async def test_clients_register_through_servers_and_send_their_coordinates() -> None:
    first = _agent("s1")
    second = _agent("c1", server=False)
    async with _running(first, second, services=(WEB,)):
        server = _server(first)
        host, port = first.core.lan.local().address
        await second.membership.join(f"{host}:{port}", False, "")
        await until(lambda: statuses(server, "c1").get("service:web") == c.CRITICAL)
        await until(lambda: server.store.coordinates.of_node("c1").value)
        assert second.try_rpc(methods.STATUS_PING, None) is None
        report = await first.federation_status("")
        passed_on = await second.federation_status("")
        assert (passed_on.node, passed_on.certificates) == ("s1", report.certificates)
        await second.depart()
        await second.stopped.wait()
        await until(lambda: server.store.catalog.node("c1").value is None)


async def test_a_leave_is_answered_when_it_is_done_and_requested_once() -> None:
    agent = _agent("c1", server=False)
    calls = []
    async with _running(agent):
        done = asyncio.Event()

        async def slow() -> None:
            calls.append(1)
            await done.wait()

        agent.core.leave = slow  # type: ignore[method-assign]
        requests = [asyncio.ensure_future(agent.leave("")) for _ in range(2)]
        await until(lambda: calls)
        assert not any(request.done() for request in requests)
        assert not agent.stopped.is_set()
        done.set()
        await asyncio.gather(*requests)
        await agent.stopped.wait()
    assert calls == [1]


async def test_a_leave_that_fails_still_stops_the_agent() -> None:
    agent = _agent("c1", server=False)
    async with _running(agent):

        async def broken() -> None:
            raise SerfError("broken")

        agent.core.leave = broken  # type: ignore[method-assign]
        await agent.leave("")
        await agent.stopped.wait()


async def test_a_new_leaders_event_makes_an_agent_compare_everything(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Soon, though not immediately: all agents hear it at the same time."""
    monkeypatch.setattr("proconsul.agent.sync.anti_entropy.STAGGER_S", 0.05)
    agent = _agent("s1")
    agent.anti_entropy._cluster_size = lambda: 1  # its gossip pool is not started
    compared: list[str] = []
    agent.anti_entropy.trigger_full = lambda: compared.append("all")  # type: ignore[method-assign]

    def hear(name: str, *, wan: bool = False) -> None:
        agent.core._member_event(wan, UserEvent(1, name, b"s1", False))

    hear("other")
    hear(NEW_LEADER_EVENT, wan=True)
    hear(NEW_LEADER_EVENT)
    assert compared == []
    await until(lambda: compared)
    hear(NEW_LEADER_EVENT)
    await until(lambda: len(compared) > 1)
    assert compared == ["all"] * 2  # neither of the first two
    await agent.aclose()


async def test_differences_in_the_catalog_are_fixed_afterwards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("proconsul.agent.sync.anti_entropy.STAGGER_S", 0.05)
    agent = _agent("s1")
    async with _running(agent, services=(WEB,)):
        core = _server(agent)
        await until(lambda: "web" in _services(core))
        stray = c.RegisterRequest(
            datacenter="dc1",
            node="s1",
            address="127.0.0.1",
            service=c.NodeService(id="stray", service="stray", port=1),
        )
        await core.call(methods.CATALOG_REGISTER, stray)
        gone = c.DeregisterRequest(datacenter="dc1", node="s1", service_id="web")
        await core.call(methods.CATALOG_DEREGISTER, gone)
        await core.lan.user_event(NEW_LEADER_EVENT, b"s1")
        await until(lambda: {"web", "stray"} & _services(core) == {"web"})


def _services(server: Server) -> set[str]:
    found = server.store.catalog.node_services("s1").value
    return {service.service for service in (found.services or {}).values()} if found else set()
