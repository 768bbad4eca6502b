"""The shared Envoy gets only the sidecars that name its secret, and each of them fails alone."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST, digest_of_secret, member_of
from proconsul.mesh.envoy.errors import TokenRefusedError
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    FILTER,
    LISTENER,
    ROUTE,
    SECRET,
    ResourceSet,
    XdsResource,
)
from proconsul.mesh.proxycfg.queries import OWN_READER
from proconsul.mesh.proxycfg.shared_envoy import SharedEnvoys, merge
from proconsul.mesh.proxycfg.source import ProxySource
from proconsul.mesh.xds.subscriptions import DeltaRequest, Subscriptions
from proconsul.runtime.scope import TaskScope
from tests.support.proxy_support import ENVIRONMENT, Agent
from tests.support.waiting import until

SECRET_TEXT = "the machine's secret"


@dataclass
class Machine:
    scope: TaskScope
    agent: Agent
    from_files: dict[str, c.NodeService] = field(default_factory=dict)
    seen: list[ResourceSet] = field(default_factory=lambda: [ResourceSet()])

    def add(self, name: str, secret: str = SECRET_TEXT, protocol: str = "tcp", **more: Any) -> None:
        config = {
            "external_host": f"{name}.test",
            "protocol": protocol,
            SECRET_DIGEST: digest_of_secret(secret),
        }
        proxy = c.ConnectProxyConfig(name, local_service_port=502, config=config, **more)
        port = 21000 + len(self.from_files)
        row = self.from_files[name] = c.NodeService(
            c.CONNECT_PROXY, name, name, port=port, proxy=proxy
        )
        self.agent.state.add_service(row, f"token of {name}")

    def envoys(self) -> SharedEnvoys:
        state = self.agent.state
        source = ProxySource(ENVIRONMENT, self.agent.queries, state, str, self._authorizer)
        return SharedEnvoys(source, state, self.from_files.values, self.scope)

    async def _authorizer(self, token: str) -> Any:
        if token in self.agent.servers.deleted_tokens:
            raise AclNotFoundError
        return EVERYTHING

    def connect(self, **envoy: Any) -> None:
        async def watch() -> None:
            async for resources in self.envoys().watch(SECRET_TEXT, (1, 40), **envoy):
                self.seen.append(resources)

        self.scope.spawn("watch", watch())

    async def serves(self, *names: str) -> ResourceSet:
        await until(lambda: set(map(member_of, self.seen[-1].of_type(LISTENER))) == set(names))
        return self.seen[-1]


@pytest.fixture
async def machine() -> AsyncIterator[Machine]:
    async with TaskScope("proxies") as scope:
        yield Machine(scope, Agent(scope))


def of_member(resources: ResourceSet, name: str) -> dict[str, bytes]:
    rows = (row for by_name in resources.by_type.values() for row in by_name.values())
    return {f"{row.type_url} {row.name}": row.body for row in rows if member_of(row.name) == name}


@pytest.mark.parametrize("shown", ["token of plc", digest_of_secret(SECRET_TEXT), "another", ""])
async def test_only_the_secret_gets_any_configuration(machine: Machine, shown: str) -> None:
    machine.add("plc")
    machine.add("open", secret="")
    with pytest.raises(TokenRefusedError):
        await anext(machine.envoys().watch(shown))


async def test_each_member_is_read_with_its_own_token_and_refers_only_to_its_own_resources(
    machine: Machine,
) -> None:
    machine.add("plc")
    machine.add("camera", protocol="http")
    machine.add("foreign", secret="another")
    machine.connect()
    resources = await machine.serves("plc", "camera")
    assert {request.token for _, request in machine.agent.servers.calls} == {
        "token of plc",
        "token of camera",
    }
    for name, other in (("plc", b"camera"), ("camera", b"plc")):
        own = b"".join(of_member(resources, name).values())
        assert other not in own
        assert own.count(b"local_app@") >= 2
        assert f"leaf:{name}@{name}" in resources.of_type(SECRET)
    (listener,) = (row for key, row in resources.of_type(LISTENER).items() if "camera" in key)
    (route,) = resources.of_type(ROUTE).values()
    for name in ("leaf:camera@camera", "callers@camera", route.name, *resources.of_type(FILTER)):
        assert name.encode() in listener.body
    assert route.name == "local_app~502@camera"
    assert b"local_app@camera" in route.body
    assert Listener.FromString(listener.body).name == listener.name


async def test_adding_and_removing_a_member_changes_no_resource_of_another(
    machine: Machine,
) -> None:
    machine.add("plc")
    machine.connect()
    before = of_member(await machine.serves("plc"), "plc")
    first = len(machine.seen) - 1
    machine.add("scale")
    await machine.serves("plc", "scale")
    del machine.from_files["scale"]
    machine.agent.state.remove_service("scale")
    assert not of_member(await machine.serves("plc"), "scale")
    assert all(of_member(resources, "plc") == before for resources in machine.seen[first:])


async def test_a_new_envoy_gets_nothing_of_a_refused_member_and_all_of_the_others(
    machine: Machine,
) -> None:
    machine.add("plc")
    machine.add("withdrawn")
    machine.agent.servers.deleted_tokens.add("token of withdrawn")
    machine.connect()
    resources = await machine.serves("plc")
    assert not of_member(resources, "withdrawn")
    assert resources.is_kept
    assert not resources.is_kept(LISTENER, "public_listener@withdrawn")


async def test_a_running_envoy_loses_the_listener_whose_intentions_nobody_can_read(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.mesh.proxycfg.tokens.OWN_GRACE_S", 0)
    machine.add("plc")
    machine.add("withdrawn")
    machine.connect()
    await machine.serves("plc", "withdrawn")
    machine.agent.servers.deleted_tokens |= {"token of withdrawn", OWN_READER}
    machine.agent.servers.set("wakes all queries", Exception())
    resources = await machine.serves("plc")
    await until(lambda: (kept := machine.seen[-1].is_kept) and not kept(LISTENER, "a@withdrawn"))
    assert "leaf:plc@plc" in resources.of_type(SECRET)


async def test_a_member_makes_no_calls(machine: Machine) -> None:
    machine.add(
        "plc", mode=c.TRANSPARENT, upstreams=[c.Upstream(destination_name="db", local_bind_port=1)]
    )
    machine.connect()
    resources = await machine.serves("plc")
    assert list(resources.of_type(LISTENER)) == ["public_listener:0.0.0.0:21000@plc"]
    assert list(resources.of_type(CLUSTER)) == ["local_app@plc"]


def test_a_reconnecting_envoy_keeps_the_listeners_of_members_that_are_not_known_yet() -> None:
    stream = Subscriptions()
    held = {f"public@{name}": "1" for name in ("late", "refused", "removed")}
    stream.handle(DeltaRequest(LISTENER, initial_versions=held))
    stream.update(merge({"late": None, "refused": ResourceSet(is_partial=True)}))
    (response,) = stream.poll(0)
    assert response.removed == ("public@removed",)
    stream.handle(DeltaRequest(LISTENER, nonce=response.nonce))
    stream.update(merge({"late": ResourceSet(), "refused": ResourceSet(is_partial=True)}))
    assert [row.removed for row in stream.poll(1)] == [("public@late",)]


def test_a_port_in_use_is_reported_and_tried_again_until_it_is_free() -> None:
    listener = XdsResource.of("public@plc", Listener(name="public@plc"))
    stream = Subscriptions()
    stream.handle(DeltaRequest(LISTENER))
    stream.update(ResourceSet({LISTENER: {listener.name: listener}}))
    (response,) = stream.poll(0)
    for now in (0, 15):
        error = "cannot bind '0.0.0.0:21000': Address already in use"
        stream.handle(DeltaRequest(LISTENER, nonce=response.nonce, error=error))
        assert stream.poll(now) == []
        assert stream.problems() == ["another program has the port of plc"]
        assert stream.get_timer() == now + 15
        (response,) = stream.poll(now + 15)
        assert response.resources == (listener,)
    stream.handle(DeltaRequest(LISTENER, nonce=response.nonce))
    assert (stream.poll(45), stream.problems(), stream.get_timer()) == ([], [], None)
