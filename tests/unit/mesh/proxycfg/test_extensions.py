"""Which resources of which proxies get an extension. The proxies are dataplanes, which share the most."""

from collections.abc import AsyncIterator
from copy import replace
from typing import Any
from unittest.mock import Mock

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.client.models import Intention
from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.mesh.builtin_proxy.inbound import InboundListener
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet, XdsResource
from proconsul.mesh.xds.retirement import next_listener
from proconsul.net.stream import StreamError
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from tests.support.extension_entries import Extension, authz, defaults, lua, override
from tests.support.mesh_in_memory import MeshInMemory, settle, sidecar

pytestmark = pytest.mark.virtual_time


class Pods(MeshInMemory):
    """It stores entries without validation, as they come from Consul."""

    def __init__(self, scope: TaskScope) -> None:
        super().__init__(scope)
        self._scope = scope

    async def put(self, entry: dict[str, Any]) -> None:
        self.write(entry["Kind"], entry["Name"], **entry)
        await settle()

    async def start(self, *proxies: c.NodeService) -> dict[str, ResourceSet]:
        for proxy in proxies:
            self.set_token(proxy.id)
            self.register(proxy)
        newest = self.serve(self._scope, *(proxy.id for proxy in proxies))
        await settle()
        return newest


@pytest.fixture
async def pods() -> AsyncIterator[Pods]:
    async with TaskScope("pods") as scope:
        yield Pods(scope)


def db(**fields: Any) -> c.NodeService:
    row = sidecar("db", "disk")
    return replace(row, proxy=replace(row.proxy, **fields))


def named(resources: ResourceSet, prefix: str = "public", type_url: str = LISTENER) -> XdsResource:
    return next(row for name, row in resources.of_type(type_url).items() if name.startswith(prefix))


def open_chains(listener: XdsResource) -> list[bytes]:
    chains = Listener.FromString(listener.body).filter_chains
    return [
        row.SerializeToString() for row in chains if "direct_response" not in row.filters[0].name
    ]


async def test_an_extension_changes_only_the_selected_resources_of_its_own_service(
    pods: Pods,
) -> None:
    await pods.put(defaults("global", Config={"protocol": "http"}))
    newest = await pods.start(sidecar("web", "db", "disk"), sidecar("db", "disk", "log"))
    before = dict(newest)
    patch = override("outbound cluster", "/connect_timeout", {"seconds": 77}, "disk")
    await pods.put(defaults("db", lua(Listener="outbound"), patch, lua(ProxyType="api-gateway")))
    assert newest["web"] == before["web"]
    changed = [
        name.split(".")[0]
        for type_url, rows in newest["db"].by_type.items()
        for name, row in rows.items()
        if row != before["db"].by_type[type_url][name]
    ]
    assert sorted(changed) == ["disk", "disk:127", "log:127"]
    assert (
        Cluster.FromString(named(newest["db"], "disk", CLUSTER).body).connect_timeout.seconds == 77
    )
    await pods.put(defaults("db"))
    assert newest == before


@pytest.mark.parametrize(
    ("extension", "is_denied"),
    [
        (authz(Config={}), True),
        (authz() | {"ConsulVersion": "< 1"}, True),
        (authz(InsertOptions={"Location": "AfterLastMatch", "FilterName": "none"}), True),
        (lua(Unknown=1), True),
        ({"Name": "builtin/aws/lambda", "Required": True}, True),
        ({"Name": "builtin/aws/lambda"}, False),
        (override("inbound cluster", "/nothing"), False),
    ],
)
async def test_an_authorizer_that_cannot_be_applied_denies(
    pods: Pods, extension: Extension, is_denied: bool
) -> None:
    await pods.put(defaults("db", extension))
    resources = (await pods.start(db()))["db"]
    assert (not open_chains(named(resources))) is is_denied
    assert f"{extension['Name']} is left out" in str(resources.problems)


@pytest.mark.parametrize(
    ("fields", "is_open"),
    [
        ({"config": {"protocol": "tcp"}}, False),
        ({"mode": "transparent", "local_service_port": 80}, True),
        ({"envoy_extensions": [c.EnvoyExtension("other")]}, True),
    ],
)
async def test_no_registration_or_fallback_opens_a_chain_without_the_authorizer(
    pods: Pods, fields: dict[str, Any], is_open: bool
) -> None:
    pods.write("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True)
    pods.allow("db", "web")
    await pods.put(defaults("global", lua(), authz(), AccessLogs={"Enabled": True}))
    await pods.put(defaults("db", MutualTLSMode="permissive"))
    listener = named((await pods.start(db(**fields)))["db"])
    assert bool(open_chains(listener)) is is_open
    while listener.fallback:
        assert all(b"http.ext_authz" in chain for chain in open_chains(listener))
        listener = listener.fallback
    assert not open_chains(listener)


async def test_only_a_new_authorizer_ends_the_earlier_chains(pods: Pods) -> None:
    newest = await pods.start(db())
    record = next_listener(named(newest["db"]).body, None, 1).record
    retired = []
    for extensions in ([authz()], [], [authz()], [authz("Grpc", {"URI": ":1"})]):
        await pods.put(defaults("db", *extensions, Protocol="tcp"))
        record = next_listener(named(newest["db"]).body, record, 1).record
        retired.append(any(chain.retired_at for chain in record.chains))
    assert retired == [False, True, False, False]


async def test_an_authorizer_for_all_services_does_not_check_itself(pods: Pods) -> None:
    await pods.put(defaults("global", authz("Grpc", {"Service": {"Name": "disk"}})))
    newest = await pods.start(db(), sidecar("disk", "log"))
    assert (
        named(newest["db"], "extension-grpc~disk", CLUSTER).name.encode()
        in named(newest["db"]).body
    )
    assert b"ext_authz" not in named(newest["disk"]).body


async def test_a_branch_gets_no_script_and_denies_if_that_is_required(pods: Pods) -> None:
    copy = entry_for(from_map(defaults("db", lua("secret()", required=True))).normalize(), "shop")
    assert copy is not None
    assert "secret" not in str(copy)
    pods.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", copy))
    resources = (await pods.start(db()))["db"]
    assert not open_chains(named(resources))
    assert "Meta.branches" in str(resources.problems)


async def test_a_terminating_gateway_refuses_a_service_that_has_its_own_authorizer(
    pods: Pods,
) -> None:
    pods.write("terminating-gateway", "out", Services=[{"Name": "db"}])
    await pods.put(defaults("global", authz()))
    newest = await pods.start(c.NodeService(c.TERMINATING_GATEWAY, "out", "out", port=8443))
    assert open_chains(named(newest["out"], ""))
    await pods.put(defaults("db", authz()))
    assert not open_chains(named(newest["out"], ""))


async def test_the_built_in_proxy_accepts_no_calls_that_need_an_authorizer() -> None:
    listener = InboundListener("db", Mock(), Mock(), Metrics())
    allow_all = Intention.from_raw({"SourceNS": "default", "SourceName": "*", "Action": "allow"})
    await listener.take_intentions({"db": [allow_all]})
    await listener.take_defaults("service-defaults", {"EnvoyExtensions": [lua()]})
    assert not listener.ready.is_set(), "the other entry may still have a guard"
    await listener.take_defaults("proxy-defaults", {"EnvoyExtensions": [authz()]})
    assert listener.ready.is_set()
    with pytest.raises(StreamError, match="extension"):
        await listener._forward(Mock(), Mock(), "web")


async def test_a_registration_cannot_keep_an_extension_that_was_removed(pods: Pods) -> None:
    await pods.put(defaults("db", lua("kept()")))
    copy = c.EnvoyExtension("builtin/lua", arguments=lua("kept()")["Arguments"])
    newest = await pods.start(db(envoy_extensions=[copy]))
    assert b"kept()" in named(newest["db"]).body
    await pods.put(defaults("db"))
    assert b"kept()" not in named(newest["db"]).body


async def test_a_new_timeout_or_spelling_of_an_authorizer_ends_no_chain(pods: Pods) -> None:
    await pods.put(defaults("db", authz("Grpc", {"URI": ":1"})))
    newest = await pods.start(db())
    before = next_listener(named(newest["db"]).body, None, 1).record
    tuned = authz("Grpc", {"uri": ":1", "Timeout": "3s"}, ProxyType="connect-proxy")
    await pods.put(defaults("db", tuned))
    after = next_listener(named(newest["db"]).body, before, 2).record
    assert {chain.name for chain in before.chains} < {chain.name for chain in after.chains}
