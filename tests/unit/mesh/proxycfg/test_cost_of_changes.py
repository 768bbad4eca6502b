"""A change costs work only for the proxies that depend on it. Work is counted in calls.

See docs/design/envoy.md.
"""

import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

import pytest

from proconsul.domain.catalog.types import MESH_GATEWAY, DeregisterRequest, NodeService
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import ServiceDumpRequest
from proconsul.mesh.envoy.resources import ENDPOINT
from proconsul.mesh.virtual_ips import allocation
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.support.mesh_in_memory import NODE, READS_ALL, MeshInMemory, settle, sidecar
from tests.support.proxy_support import running_agent
from tests.support.scheduling import use_clock

pytestmark = pytest.mark.virtual_time

CHANGES: dict[str, Callable[[MeshInMemory], None]] = {
    "an intention": lambda mesh: mesh.allow("s0", "s1", "s2"),
    "a service that nobody calls": lambda mesh: mesh.register(sidecar("new")),
    "an endpoint": lambda mesh: mesh.register(sidecar("s1", proxy_id="second", port=1)),
    "a protocol": lambda mesh: mesh.write("service-defaults", "s2", Protocol="http"),
    "a token": lambda mesh: mesh.set_token("new"),
}


async def calls_after(change: Callable[[], object]) -> Counter[str]:
    """Counts the calls that follow a commit, by function, except those of the scheduler."""
    calls = Counter[str]()

    def note(frame: FrameType, event: str, _argument: object) -> None:
        module = frame.f_globals.get("__name__", "")
        if event == "call" and module.startswith("proconsul.") and ".runtime." not in module:
            calls[frame.f_code.co_qualname] += 1

    # In real time, the end of a slice would decide whether a proxy sees two inputs change together.
    use_clock(float)
    await settle()
    change()
    sys.setprofile(note)
    try:
        await settle()
    finally:
        sys.setprofile(None)
    return calls


def add_pods(mesh: MeshInMemory, *proxies: NodeService) -> list[str]:
    for proxy in proxies:
        mesh.register(proxy)
        mesh.set_token(proxy.id)
    return [proxy.id for proxy in proxies]


async def costs_in_a_ring(size: int) -> dict[str, int]:
    """Each service calls the one before it. Every second sidecar is transparent."""
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        names = [f"s{number}" for number in range(size)]
        allocating = scope.spawn("addresses", allocation.run(mesh.http.context))
        for number, name in enumerate(names):
            mesh.allow(upstream := names[number - 1], name)
            add_pods(mesh, sidecar(name, upstream) if number % 2 else sidecar(name))
        served = mesh.serve(scope, *names)
        costs = {
            name: (await calls_after(partial(change, mesh))).total()
            for name, change in CHANGES.items()
        }
        assert len(served) == size
        assert not allocating.done()
        return costs


@pytest.mark.ci
async def test_a_change_costs_no_more_in_a_mesh_of_ten_times_the_size() -> None:
    small = await costs_in_a_ring(6)
    large = await costs_in_a_ring(60)
    assert all(large[name] <= small[name] * 1.1 for name in CHANGES), (small, large)


async def test_pods_with_different_tokens_share_the_query_for_an_upstream() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.serve(scope, *add_pods(mesh, *(sidecar(f"s{number}", "db") for number in range(10))))
        calls = await calls_after(lambda: mesh.register(sidecar("db")))
    assert calls["instances_from_rows"] == 1
    assert calls["sidecar_resources"] == 10


async def test_a_token_that_loses_a_permission_gets_no_further_shared_result() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        served = mesh.serve(scope, *add_pods(mesh, sidecar("a", "db"), sidecar("b", "db")))
        mesh.set_policy("narrow", READS_ALL + ' service "db-proxy" { policy = "deny" }')
        await settle()
        before = served["a"].of_type(ENDPOINT)
        mesh.http.tokens.watches.recheck = lambda tokens=None: None  # type: ignore[method-assign]
        mesh.set_token("a", "narrow")  # the stream is not notified in time
        mesh.register(sidecar("db"))
        await settle()
    assert served["a"].of_type(ENDPOINT) == before != served["b"].of_type(ENDPOINT)


async def test_a_mesh_gateway_computes_only_the_shard_of_a_changed_service() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        for number in range(60):
            mesh.register(sidecar(f"s{number}"))
        mesh.serve(scope, *add_pods(mesh, NodeService(MESH_GATEWAY, id="gw", service="gw", port=1)))
        calls = await calls_after(lambda: mesh.register(sidecar("s0", port=1)))
    assert calls["_add_services"] == 1
    assert calls["connect_target"] + calls["_subset"] + calls["service_sni"] < 15


async def test_a_mesh_gateway_drops_a_service_with_its_last_instance() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        add_pods(
            mesh,
            sidecar("a"),
            sidecar("b"),
            NodeService(MESH_GATEWAY, id="gw", service="gw", port=1),
        )
        served = mesh.serve(scope, "gw")
        await settle()
        mesh.apply(MessageType.DEREGISTER, DeregisterRequest(node=NODE, service_id="a"))
        await settle()
    assert [name.partition(".")[0] for name in served["gw"].of_type(ENDPOINT)] == ["b"]


async def test_a_cursor_gives_only_changes_and_only_to_a_token_that_reads_everything() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        add_pods(mesh, sidecar("a"))

        def dump(cursor: str) -> Any:
            request = ServiceDumpRequest(token="a", mesh_since=0, mesh_cursor=cursor)
            return mesh.http.forwarder.call(methods.INTERNAL_SERVICE_DUMP, request)

        cursor = (await dump("")).cursor
        mesh.register(sidecar("secret"))
        changes = await dump(cursor)
        of_another_server = await dump(f"x{cursor}")
        assert (changes.replaced, len(changes.nodes)) == (["secret-proxy"], 1)
        assert (bool(of_another_server.replaced), len(of_another_server.nodes)) == (False, 2)
        mesh.set_policy("all", READS_ALL + ' service "secret-proxy" { policy = "deny" }')
        assert "secret" not in repr(await dump(cursor))


async def test_a_sidecar_on_an_agent_wakes_only_for_its_own_registration() -> None:
    async with running_agent() as agent, TaskScope("standby") as scope:
        agent.state.add_service(proxy := sidecar("web", "db"), "")
        _ = scope.spawn("standby", agent.source.run())
        await settle()
        agent.serve(proxy)
        for service, wakes in ((NodeService(id="x", service="x"), False), (sidecar("web"), True)):
            calls = await calls_after(partial(agent.state.add_service, service, ""))
            assert bool(calls["sidecar_snapshot"]) == wakes
