from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from server_support import identity

from proconsul.agent.proxies import answers as queries
from proconsul.agent.proxies import source as proxies
from proconsul.agent.proxies.answers import Answers
from proconsul.agent.proxies.source import Kind, ProxySource
from proconsul.agent.services.local import LocalState
from proconsul.domain import catalog as c
from proconsul.domain import connect as ca
from proconsul.domain.acl.authorizers import NOBODY
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.envoy.errors import ProxyDeniedError, UnknownProxyError
from proconsul.envoy.resources import CLUSTER, Resource, ResourceSet
from proconsul.testing.waiting import until
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.steps import Steps

GATEWAY = c.NodeService(
    id="gw",
    service="mesh-gateway",
    kind=c.MESH_GATEWAY,
    address="10.0.0.1",
    port=8443,
    meta={"consul-wan-federation": "1"},
)


class _Servers:
    """Blocking queries by hand: an answer is given when its index differs from the asked one."""

    def __init__(self) -> None:
        self.answers: dict[str, Any] = {
            "ConnectCA.Roots": ca.IndexedCARoots(trust_domain="abc.consul", index=5),
            "FederationState.ListMeshGateways": c.DatacenterIndexedCheckServiceNodes(index=5),
            "Catalog.ListServices": c.IndexedServices(services={"consul": []}, index=5),
            "consul": c.IndexedCheckServiceNodes(nodes=[], index=5),
        }
        self.broken = False
        self.refused: set[str] = set()
        self.calls: list[tuple[str, int]] = []
        self.tokens: set[str] = set()
        self.changed = asyncio.Event()

    def set(self, name: str, answer: Any) -> None:
        self.answers[name] = answer
        self.wake()

    def wake(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    async def call(self, method: str, request: Any) -> Any:
        name = getattr(request, "service_name", "") or method
        self.calls.append((name, request.min_query_index))
        self.tokens.add(request.token)
        while True:
            if self.broken:
                raise ProconsulError("gone")
            if name in self.refused:
                raise RemoteError("no such thing")
            answer = self.answers.get(name)
            if answer is not None and answer.index != request.min_query_index:
                return answer
            await self.changed.wait()


def _run(
    test: Callable[[_Servers, LocalState, list[ResourceSet]], Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(proxies, "SETTLE_S", 0.0)
    monkeypatch.setattr(queries, "RETRY_S_MIN", 0.005)

    async def main() -> None:
        servers, state = _Servers(), LocalState("n", 0.0)
        state.add_service(GATEWAY)
        source = ProxySource(identity("n"), servers, state)
        seen: list[ResourceSet] = []

        async def watch() -> None:
            async for resources in source.watch("gw", ""):
                seen.append(resources)  # noqa: PERF401 - shown one by one

        watching = asyncio.get_running_loop().create_task(watch())
        try:
            async with asyncio.timeout(10):
                await test(servers, state, seen)
        finally:
            watching.cancel()
            await asyncio.wait([watching])
        if not watching.cancelled() and (error := watching.exception()) is not None:
            raise error

    asyncio.run(main())


def services(resources: ResourceSet) -> list[str]:
    """The names of the services that the gateway routes to."""
    names = sorted(resources.of_type(CLUSTER))
    return [name.partition(".")[0] for name in names if ".default.dc1." in name]


def _instances(service: str, index: int) -> c.IndexedCheckServiceNodes:
    row = c.CheckServiceNode(
        c.Node(node="n", address="10.0.0.9"),
        c.NodeService(id=service, service=service, address="10.0.0.9", port=80),
        [],
    )
    return c.IndexedCheckServiceNodes(nodes=[row], index=index)


def test_nothing_is_given_before_every_query_has_answered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(servers: _Servers, _state: LocalState, seen: list[Any]) -> None:
        servers.set("Catalog.ListServices", c.IndexedServices(services={"web": []}, index=6))
        await until(lambda: ("web", 0) in servers.calls)
        await asyncio.sleep(0.02)
        assert not seen
        servers.set("web", _instances("web", 5))
        await until(lambda: len(seen) == 1)
        servers.set("web", c.IndexedCheckServiceNodes(nodes=_instances("web", 5).nodes, index=7))
        await asyncio.sleep(0.02)
        assert len(seen) == 1  # another index, the same outcome
        servers.set("Catalog.ListServices", c.IndexedServices(services={}, index=8))
        await until(lambda: len(seen) == 2)

    _run(test, monkeypatch)


def test_servers_that_go_keep_the_last_snapshot_and_may_come_back_older(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(servers: _Servers, _state: LocalState, seen: list[Any]) -> None:
        await until(lambda: len(seen) == 1)
        servers.broken = True
        servers.wake()
        await asyncio.sleep(0.02)
        servers.broken = False
        count = len(servers.calls)
        for name in list(servers.answers):
            servers.answers[name] = _older(servers.answers[name])
        servers.set("consul", _instances("consul", 3))  # a restored server: all begins anew
        await until(lambda: len(servers.calls) > count + 4)
        await until(lambda: len(seen) == 2)
        servers.set("consul", c.IndexedCheckServiceNodes(nodes=[], index=2))
        await until(lambda: len(seen) == 3)
        calls = len(servers.calls)
        await asyncio.sleep(0.02)
        assert len(servers.calls) == calls  # every query blocks again

    _run(test, monkeypatch)


def test_a_service_that_cannot_be_asked_for_does_not_hold_up_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(servers: _Servers, _state: LocalState, seen: list[Any]) -> None:
        await until(lambda: len(seen) == 1)
        servers.refused = {"odd"}
        servers.answers["web"] = _instances("web", 6)
        names = c.IndexedServices(services={"": [], "odd": [], "web": []}, index=7)
        servers.set("Catalog.ListServices", names)
        await until(lambda: len(seen) == 2)
        assert services(seen[-1]) == ["web"]
        assert servers.calls.count(("odd", 0)) >= queries.REFUSALS_MAX
        servers.answers["odd"] = _instances("odd", 8)
        servers.refused = set()
        await until(lambda: len(seen) == 3)
        assert services(seen[-1]) == ["odd", "web"]

    _run(test, monkeypatch)


def _older(answer: Any) -> Any:
    from msgspec.structs import replace

    return replace(answer, index=3)


def test_a_changed_registration_makes_a_new_snapshot_and_none_ends_the_watch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def test(_servers: _Servers, state: LocalState, seen: list[Any]) -> None:
        from msgspec.structs import replace

        await until(lambda: len(seen) == 1)
        state.add_service(replace(GATEWAY, port=9443))
        await until(lambda: len(seen) == 2)
        state.remove_service("gw")
        await asyncio.sleep(0.05)

    with pytest.raises(UnknownProxyError, match='unknown proxy ID "gw"'):
        _run(test, monkeypatch)


def test_only_mesh_gateways_are_served() -> None:
    async def run() -> None:
        state = LocalState("n", 0.0)
        state.add_service(c.NodeService(id="web", service="web"))
        source = ProxySource(identity("n"), _Servers(), state)
        for name, text in (
            ("web", "'typical': .* only proxies of kind 'mesh-gateway'"),
            ("none", "unknown proxy"),
        ):
            with pytest.raises(UnknownProxyError, match=text):
                await anext(source.watch(name, ""))

    asyncio.run(run())


def test_another_kind_of_proxy_is_one_line_in_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """It asks for the instances of the service that its registration names, and for nothing else."""

    def snapshot(proxy: c.NodeService, _identity: Any, answers: Answers) -> Any:
        request = ServiceSpecificRequest(service_name=(proxy.meta or {})["of"])
        answer = answers.get("Health.ServiceNodes", request)
        return answer and [node.service.id for node in answer.nodes]

    def resources(names: list[str]) -> Steps[ResourceSet]:
        yield
        return ResourceSet.of(Resource(CLUSTER, name, "1", b"") for name in names)

    monkeypatch.setattr(proxies, "KINDS", {"made-up": Kind(snapshot, resources)})

    async def main() -> None:
        servers, state = _Servers(), LocalState("n", 0.0)
        servers.answers |= {"web": _instances("web", 5), "db": _instances("db", 5)}
        watching = ProxySource(identity("n"), servers, state).watch("p", "")
        async with asyncio.timeout(10), contextlib.aclosing(watching):
            for service in ("web", "db"):
                state.add_service(
                    c.NodeService(id="p", service="p", kind="made-up", meta={"of": service})
                )
                assert list((await anext(watching)).of_type(CLUSTER)) == [service]
            calls = len(servers.calls)
            servers.set("web", _instances("web", 6))  # nobody asks for it any more
            await asyncio.sleep(0.02)
            assert len(servers.calls) == calls

    asyncio.run(main())


@pytest.mark.parametrize(("registered", "read_by"), [("of-gw", "of-gw"), ("", "default")])
def test_the_configuration_is_read_by_the_gateways_token(registered: str, read_by: str) -> None:
    """Whatever token its Envoy shows."""

    async def main() -> None:
        servers, state = _Servers(), LocalState("n", 0.0)
        state.add_service(GATEWAY, registered)

        async def allow(_token: str) -> Any:
            return SimpleNamespace(
                service_write=lambda name: name == GATEWAY.service, service_write_any=lambda: True
            )

        source = ProxySource(identity("n"), servers, state, lambda: "default", allow)
        snapshots: Any = source.watch("gw", "envoy's")
        async with asyncio.timeout(10), contextlib.aclosing(snapshots):
            await anext(snapshots)
        assert servers.tokens == {read_by}

    asyncio.run(main())


@pytest.mark.parametrize("reason", ["unknown token", "no right"])
def test_who_may_not_register_the_gateway_gets_nothing(reason: str) -> None:
    async def main() -> None:
        servers, state = _Servers(), LocalState("n", 0.0)
        state.add_service(GATEWAY)

        async def deny(_token: str) -> Any:
            if reason == "unknown token":
                raise AclNotFoundError
            return SimpleNamespace(
                service_write=lambda _name: False, service_write_any=lambda: True
            )

        source = ProxySource(identity("n"), servers, state, lambda: "", deny)
        with pytest.raises(ProxyDeniedError):
            await anext(source.watch("gw", "t"))
        assert servers.calls == []

    asyncio.run(main())


def test_who_may_register_nothing_is_not_told_which_proxies_exist() -> None:
    async def main() -> None:
        async def nothing(_token: str) -> Any:
            return NOBODY

        source = ProxySource(identity("n"), _Servers(), LocalState("n", 0.0), lambda: "", nothing)
        with pytest.raises(ProxyDeniedError):
            await anext(source.watch("none", ""))

    asyncio.run(main())
