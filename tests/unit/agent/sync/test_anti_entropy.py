import asyncio
import random
from copy import replace
from typing import Any

import pytest

from proconsul.agent.local_state import LocalState
from proconsul.agent.sync import anti_entropy, changes, delivery
from proconsul.agent.sync.anti_entropy import AntiEntropy, scale_factor
from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import NoLeaderError, NoServersError
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.state.errors import StateError
from tests.support.services_support import NODE, FakeCatalog, RefusedError, denied, tokens
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


def _service(name: str, **fields: object) -> c.NodeService:
    base = c.NodeService(id=name, service=name, tags=[], meta={}, weights=c.Weights(1, 1))
    return replace(base, **fields)


def _check(name: str, service: str = "", status: str = c.PASSING) -> c.HealthCheck:
    return c.HealthCheck(check_id=name, name=name, status=status, service_id=service)


class _Agent:
    """Local state, its anti-entropy and a fake catalog; `async with` runs the loop."""

    def __init__(self, update_interval_s: float = 0.0, interval_s: float = 1000.0) -> None:
        self.state = LocalState(NODE.node, update_interval_s)
        self.catalog = FakeCatalog()
        self.sync = AntiEntropy(
            NODE, self.state, self.catalog, tokens(), random.Random(1), interval_s
        )

    async def __aenter__(self) -> _Agent:
        self._task = asyncio.get_running_loop().create_task(self.sync.run())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await self._task

    def registers(self) -> list[c.RegisterRequest]:
        return [r for method, r in self.catalog.calls if method == methods.CATALOG_REGISTER]


@pytest.mark.parametrize(
    ("nodes", "factor"), [(0, 1), (1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (1000, 4)]
)
def test_scale_factor_is_the_references(nodes: int, factor: int) -> None:
    assert scale_factor(nodes) == factor


@pytest.mark.parametrize(("nodes", "spread_s"), [(128, 0), (129, 6), (5000, 21)])
async def test_large_clusters_spread_their_comparisons_for_a_new_server(
    nodes: int, spread_s: int
) -> None:
    sync = _Agent().sync
    clock = asyncio.get_running_loop().time
    delays_s: list[float] = []
    began = clock()
    sync._cluster_size = lambda: nodes
    sync.trigger_full = lambda: delays_s.append(clock() - began)  # type: ignore[method-assign]
    for _ in range(nodes):
        sync.server_joined()
    await asyncio.sleep(60)
    assert len(delays_s) == nodes
    assert (round(min(delays_s)), round(max(delays_s))) == (0, spread_s)


async def test_registers_node_services_and_checks_and_removes_strangers() -> None:
    agent = _Agent()
    agent.state.add_service(_service("web"))
    agent.state.add_check(_check("web-up", "web"), now=0)
    agent.state.add_check(_check("disk"), now=0)
    agent.catalog.services = {"old": _service("old"), "consul": _service("consul")}
    agent.catalog.checks = {"old": _check("old"), "serfHealth": _check("serfHealth")}
    async with agent:
        await until(lambda: "disk" in agent.catalog.checks)
        await until(lambda: agent.catalog.node is not None)
        assert set(agent.catalog.services) == {"web", "consul"}
        assert set(agent.catalog.checks) == {"web-up", "disk", "serfHealth"}
        assert agent.catalog.node == c.Node(
            id=NODE.id,
            node="web",
            address="10.0.0.1",
            datacenter="dc1",
            tagged_addresses={},
            meta={},
        )
        # The service and its check went in one request.
        first = agent.registers()[0]
        assert first.service is not None
        assert [k.check_id for k in first.checks or ()] == ["web-up"]


async def test_a_service_keeps_its_refusal_until_the_servers_can_store_it() -> None:
    agent = _Agent()
    agent.catalog.errors["web"] = StateError("cannot store Service.Ports")
    async with agent:
        agent.state.add_service(_service("web", ports=[c.ServicePort("http", 80)]))
        await agent.sync.settled()
        entry = agent.state.service_entries()["web"]
        assert str(entry.refusal) == "cannot store Service.Ports"
        agent.catalog.errors.clear()
        await until(lambda: "web" in agent.catalog.services)
        assert entry.refusal is None


async def test_changes_are_sent_when_they_happen() -> None:
    agent = _Agent()
    async with agent:
        await until(lambda: agent.catalog.node is not None)
        agent.state.add_service(_service("web"))
        agent.state.add_check(_check("up", "web"), now=0)
        await until(lambda: "up" in agent.catalog.checks)
        agent.state.update_check("up", c.CRITICAL, "down", 1.0)
        await until(lambda: agent.catalog.checks["up"].status == c.CRITICAL)
        agent.state.remove_check("up")
        await until(lambda: not agent.catalog.checks)
        agent.state.remove_service("web")
        await until(lambda: not agent.catalog.services)
        assert not agent.state.service_entries()
        assert not agent.state.check_entries()


@pytest.mark.parametrize("refusal", [RefusedError, StateError], ids=["by RPC", "on the leader"])
async def test_a_refused_service_does_not_hold_up_the_others(
    refusal: type[Exception],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(anti_entropy, "RETRY_S_MIN", 0.01)
    agent = _Agent()
    agent.catalog.errors["bad"] = refusal("Invalid service address")
    agent.state.add_service(_service("bad"))
    agent.state.add_service(_service("good"))
    agent.state.add_check(_check("bad-check", "bad"), now=0)
    agent.state.add_check(_check("disk"), now=0)
    async with agent:
        await until(lambda: "disk" in agent.catalog.checks)
        assert set(agent.catalog.services) == {"good"}
        agent.catalog.errors.clear()  # it is tried again, without another change here
        await until(lambda: "bad-check" in agent.catalog.checks)


async def test_an_agent_token_that_servers_do_not_know_holds_up_no_service(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(anti_entropy, "RETRY_S_MIN", 0.01)
    agent = _Agent()
    agent.catalog.errors[methods.CATALOG_NODE_SERVICE_LIST] = remote_error("ACL not found")
    agent.catalog.errors["late"] = denied()
    for name in ("early", "late"):
        agent.state.add_service(_service(name), token=name)
    async with agent:
        await until(lambda: "early" in agent.catalog.services)
        # Nothing changes here, and no comparison is possible: it is tried again all the same.
        del agent.catalog.errors["late"]
        await until(lambda: "late" in agent.catalog.services)


async def test_a_token_that_servers_do_not_know_yet_is_tried_again_soon(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In a new secondary datacenter tokens are still being copied when its agents start."""
    monkeypatch.setattr(anti_entropy, "UNKNOWN_TOKEN_S_MIN", 0.01)
    agent = _Agent()
    agent.catalog.errors["web"] = remote_error("ACL not found")
    agent.state.add_service(_service("web"), token="new")
    async with agent:
        await until(lambda: len(agent.registers()) > 2)
        del agent.catalog.errors["web"]
        await until(lambda: "web" in agent.catalog.services)


async def test_a_service_needs_no_permission_for_its_node(monkeypatch: pytest.MonkeyPatch) -> None:
    agent = _Agent()
    register = agent.catalog._register

    def authorized(request: c.RegisterRequest) -> None:
        if request.token == "service" and request.changes_node(agent.catalog.node):
            raise denied()
        register(request)

    monkeypatch.setattr(agent.catalog, "_register", authorized)
    agent.state.add_service(_service("web"), token="service")
    async with agent:
        await until(lambda: "web" in agent.catalog.services)
        assert [request.token for request in agent.registers()] == ["service", "", "service"]


async def test_permission_denied_is_not_repeated_until_the_next_comparison(
    caplog: pytest.LogCaptureFixture,
) -> None:
    agent = _Agent()
    agent.catalog.errors = {"web": denied(), "disk": denied(), "old": denied()}
    agent.catalog.services["old"] = _service("old")
    agent.state.add_service(_service("web"))
    agent.state.add_check(_check("disk"), now=0)
    async with agent:
        await agent.sync.settled()
        before = len(agent.catalog.calls)
        agent.state.add_service(_service("other"))
        await until(lambda: "other" in agent.catalog.services)
        assert len(agent.catalog.calls) == before + 1
        agent.catalog.errors.clear()
        agent.sync.trigger_full()
        await until(lambda: "disk" in agent.catalog.checks)
        assert set(agent.catalog.services) == {"web", "other"}
    assert (
        "Service registration blocked by ACLs: service=web (no token: the token it is registered"
        " with or acl.tokens.default needs service:write)"
    ) in caplog.messages


async def test_node_update_denied_is_not_repeated() -> None:
    agent = _Agent()
    agent.catalog.errors[methods.CATALOG_REGISTER] = denied()
    async with agent:
        await until(lambda: agent.state.node_in_sync)
        assert agent.catalog.node is None
        assert len(agent.registers()) == 1


@pytest.mark.parametrize("error", [NoLeaderError(), NoServersError(), TimeoutError()])
async def test_servers_that_are_away_are_queried_again(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(anti_entropy, "RETRY_S_MIN", 0.01)
    agent = _Agent()
    agent.catalog.errors[methods.HEALTH_NODE_CHECKS] = error  # type: ignore[assignment]
    agent.state.add_service(_service("web"))
    async with agent:
        await until(lambda: len(agent.catalog.calls) >= 4)
        assert not agent.catalog.services
        agent.catalog.errors.clear()
        await until(lambda: "web" in agent.catalog.services)


async def test_comparison_requested_while_one_runs_is_not_lost() -> None:
    agent = _Agent()
    gate = asyncio.Event()
    response = agent.catalog.call
    once = []

    async def slow(method: Method, request: object) -> object:
        if method == methods.HEALTH_NODE_CHECKS and not once:
            once.append(1)
            agent.sync.trigger_full()
            await gate.wait()
        return await response(method, request)

    agent.catalog.call = slow  # type: ignore[method-assign]
    async with agent:
        await until(lambda: bool(once))
        gate.set()
        await until(
            lambda: [m for m, _ in agent.catalog.calls].count(methods.HEALTH_NODE_CHECKS) == 2
        )


async def test_an_entry_that_changed_while_it_was_sent_is_sent_again() -> None:
    agent = _Agent()
    response = agent.catalog.call

    async def racing(method: Method, request: object) -> object:
        result = await response(method, request)
        service = getattr(request, "service", None)
        if service is not None and service.port == 1:
            agent.state.add_service(_service("web", port=2))
        if method == methods.CATALOG_DEREGISTER and agent.state.service("web") is None:
            agent.state.add_service(_service("web", port=3))
        return result

    agent.catalog.call = racing  # type: ignore[method-assign]
    async with agent:
        agent.state.add_service(_service("web", port=1))
        await until(lambda: agent.catalog.services.get("web", _service("")).port == 2)
        agent.state.remove_service("web")
        await until(lambda: agent.catalog.services.get("web", _service("")).port == 3)


async def test_output_alone_is_deferred() -> None:
    agent = _Agent(update_interval_s=0.2)
    agent.state.add_check(_check("up"), now=0)
    async with agent:
        await until(lambda: "up" in agent.catalog.checks)
        await until(lambda: agent.state.node_in_sync)
        sent = len(agent.registers())
        now = asyncio.get_running_loop().time()
        agent.state.update_check("up", c.PASSING, "1", now)
        agent.state.update_check("up", c.PASSING, "2", now)
        agent.sync.trigger_full()  # a comparison does not hurry it
        await asyncio.sleep(0.02)
        assert len(agent.registers()) == sent
        await until(lambda: agent.catalog.checks["up"].output == "2")
        assert len(agent.registers()) == sent + 1


async def test_tags_of_the_catalog_win_with_tag_override() -> None:
    agent = _Agent()
    agent.state.add_service(_service("web", tags=["mine"], enable_tag_override=True))
    agent.state.add_service(_service("plain", tags=["mine"]))
    for name in ("web", "plain"):
        override = name == "web"
        agent.catalog.services[name] = _service(name, tags=["theirs"], enable_tag_override=override)
    async with agent:
        await until(lambda: agent.catalog.services["plain"].tags == ["mine"])
        assert agent.catalog.services["web"].tags == ["theirs"]
        service = agent.state.service("web")
        assert service is not None
        assert service.tags == ["theirs"]


async def test_the_token_of_the_registration_registers_and_the_agents_deregisters() -> None:
    agent = _Agent()
    agent.sync = AntiEntropy(
        NODE, agent.state, agent.catalog, tokens(agent="agent"), random.Random(1), 60
    )
    agent.state.add_service(_service("web"), "secret")
    async with agent:
        await until(lambda: agent.state.node_in_sync)
        assert agent.registers()[0].token == "secret"
        agent.state.remove_service("web")
        await until(lambda: not agent.catalog.services)
        assert agent.catalog.calls[-1][1].token == "agent"
        assert agent.catalog.calls[0][1].token == "agent"


async def test_a_registration_is_settled_when_the_catalog_has_it() -> None:
    agent = _Agent()
    async with agent:
        for name in ("web", "api"):
            agent.state.add_service(_service(name))
            agent.state.add_check(_check(f"{name}-up", name), now=0)
            await agent.sync.settled()
            assert name in agent.catalog.services
            assert f"{name}-up" in agent.catalog.checks
        calls = len(agent.catalog.calls)
        await agent.sync.settled()
        assert len(agent.catalog.calls) == calls


async def test_nobody_waits_for_servers_that_cannot_be_reached(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    agent = _Agent()
    agent.catalog.errors[methods.CATALOG_NODE_SERVICE_LIST] = NoServersError()
    async with agent:
        agent.state.add_service(_service("web"))
        async with asyncio.timeout(delivery.WAIT_S_MAX / 2):
            await agent.sync.settled()
            await agent.sync.settled()
    assert not agent.catalog.services


async def test_hung_servers_hold_up_one_registration_for_a_bounded_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(delivery, "WAIT_S_MAX", 0.01)
    agent = _Agent()
    hung = asyncio.Event()

    async def call(_method: Method, _request: object) -> None:
        await hung.wait()

    monkeypatch.setattr(agent.catalog, "call", call)
    async with agent:
        agent.state.add_service(_service("web"))
        await agent.sync.settled()
        monkeypatch.setattr(delivery, "WAIT_S_MAX", 100.0)
        agent.state.add_service(_service("api"))
        async with asyncio.timeout(10):
            await agent.sync.settled()


async def test_many_changes_are_sent_together_but_no_more_than_the_bound() -> None:
    agent = _Agent()
    in_flight = 0
    most = 0
    response = agent.catalog.call

    async def call(method: Method, request: object) -> object:
        nonlocal in_flight, most
        in_flight += 1
        most = max(most, in_flight)
        await asyncio.sleep(0)
        in_flight -= 1
        return await response(method, request)

    agent.catalog.call = call  # type: ignore[method-assign]
    for number in range(50):
        agent.state.add_service(_service(f"s{number}"))
    async with agent:
        await agent.sync.settled()
    assert len(agent.catalog.services) == 50
    assert most == changes.IN_FLIGHT_MAX


@pytest.mark.parametrize("valid_token", ["agent", "secret"])
async def test_either_token_deregisters_a_service_even_if_the_agent_may_not_list_it(
    valid_token: str,
) -> None:
    catalog = FakeCatalog(services={"web": _service("web")})

    class WithAcls:
        async def __call__(self, method: Method, request: Any) -> Any:
            if method == methods.CATALOG_NODE_SERVICE_LIST:
                return await FakeCatalog().call(method, request)
            if method == methods.CATALOG_DEREGISTER and request.token != valid_token:
                raise remote_error("ACL not found")
            return await catalog.call(method, request)

    agent = _Agent()
    agent.sync = AntiEntropy(
        NODE, agent.state, WithAcls(), tokens(agent="agent"), random.Random(1), 60
    )
    agent.state.add_service(_service("web"), "secret")
    agent.state.remove_service("web")
    async with agent:
        await until(lambda: not catalog.services)


async def test_a_dead_service_is_withdrawn_if_no_token_may_write_its_status() -> None:
    agent = _Agent(interval_s=60)
    clock = asyncio.get_running_loop().time
    agent.state.add_service(_service("web"), "deleted")
    agent.state.add_check(_check("up", "web"), "deleted", now=0)
    async with agent:
        await agent.sync.settled()
        agent.catalog.errors[methods.CATALOG_REGISTER] = remote_error("ACL not found")
        for status, for_s in ((c.CRITICAL, 20), (c.WARNING, 300), (c.PASSING, 300)):
            agent.state.update_check("up", status, "", clock())
            await asyncio.sleep(for_s)
            assert "web" in agent.catalog.services
        agent.state.update_check("up", c.CRITICAL, "", clock())
        await asyncio.sleep(65)
        assert not agent.catalog.services
        agent.catalog.errors.clear()
        await asyncio.sleep(120)
        assert agent.catalog.checks["up"].status == c.CRITICAL


async def test_after_a_restart_the_agents_token_writes_only_the_status_of_existing_checks() -> None:
    agent = _Agent()
    agent.catalog.services["web"] = _service("web")
    agent.catalog.checks["up"] = _check("up", "web")
    agent.catalog.errors["web"] = remote_error("ACL not found")
    agent.state.add_service(_service("web", port=1), "deleted")
    for name in ("up", "new"):
        check = replace(_check(name, "web", c.CRITICAL), notes="changed")
        agent.state.add_check(check, "deleted", now=0)
    async with agent:
        await agent.sync.settled()
    assert agent.catalog.checks == {"up": _check("up", "web", c.CRITICAL)}
    assert agent.catalog.services == {"web": _service("web")}
