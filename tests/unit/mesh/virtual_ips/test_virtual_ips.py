"""Virtual IPs and the upstreams that follow from intentions, on a real server in this process."""

import asyncio
from ipaddress import ip_address
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.mesh.envoy.transparent import Dialed
from proconsul.mesh.proxycfg.transparent import DIRECT_MAX, TAGGED_MAX, _Claim, _claims, _granted
from proconsul.mesh.virtual_ips import allocation
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.server_support import running, server_config
from tests.support.waiting import until


@pytest.mark.parametrize(("port", "granted"), [(0, []), (443, []), (80, ["other", "payments"])])
def test_no_service_takes_over_the_address_of_a_destination(port: int, granted: list[str]) -> None:
    target: Any = None
    inputs: Any = SimpleNamespace(leave_out=lambda _name, _reason: None)
    claims = [
        _Claim(Dialed("10.0.0.1", 443), "payments", target),
        _Claim(Dialed("10.0.0.1", port), "other", target),
    ]
    assert [claim.service for claim in _granted(claims, inputs, v.DEFAULT_NETWORK)] == granted


def test_registrations_claim_a_limited_number_of_addresses() -> None:
    many = {str(ip_address("10.0.0.0") + number) for number in range(3000)}
    left_out = []
    inputs: Any = SimpleNamespace(leave_out=lambda name, _reason: left_out.append(name))
    instances = SimpleNamespace(virtual=many, dialed_directly=many)
    collector: Any = SimpleNamespace(
        collect=str, direct_target=lambda *_: None, local_instances=lambda _: instances
    )
    claims = list(_claims(v.ImplicitUpstream(addresses=("240.0.0.1",)), collector, inputs))
    assert (len(claims), len(left_out)) == (1 + TAGGED_MAX + DIRECT_MAX, 2)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"Mode": "invisible"}, "Invalid Proxy Mode"),
        ({"MutualTLSMode": "lax"}, "Invalid MutualTLSMode"),
        ({"TransparentProxy": {"OutboundListenerPort": 65536}}, "OutboundListenerPort"),
        ({"Destination": {"Port": 1}}, "at least one valid address"),
        ({"Destination": {"Addresses": ["*.com"], "Port": 1}}, "without wildcards"),
        ({"Destination": {"Addresses": ["a.b", "A-b"], "Port": 1}}, "Duplicate"),
        ({"Destination": {"Addresses": ["a"]}}, "Invalid Port"),
        ({"Destination": {"Addresses": [f"a{n}" for n in range(257)], "Port": 1}}, "more than 256"),
    ],
)
def test_invalid_settings_are_refused(fields: dict[str, Any], error: str) -> None:
    with pytest.raises(ProconsulError, match=error):
        from_map({"Kind": "service-defaults", "Name": "a", **fields}).normalize().validate()


async def test_addresses_are_stored_only_once_they_are_needed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(allocation, "BATCH_S", 0)
    server = Server(server_config("s1", bootstrap=True), Metrics())

    async def write(kind: str, name: str, **fields: Any) -> None:
        entry = from_map({"Kind": kind, "Name": name, **fields})
        await server.call(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", entry))

    async def assign(name: str, *addresses: str) -> v.ManualVIPsResponse:
        request = v.ManualVIPsRequest(datacenter="dc1", service=name, manual_vips=[*addresses])
        return await server.call(methods.INTERNAL_ASSIGN_VIRTUAL_IPS, request)

    async with running(server):
        await write("service-intentions", "*", Sources=[{"Name": "web", "Action": "deny"}])
        await write("service-intentions", "db", Sources=[{"Name": "*", "Action": "allow"}])
        await write("service-resolver", "other")
        assert not server.store.tables.rules.allocates_virtual_ips
        central = {"Defaults": {"ConnectTimeoutMs": 7}}
        await write("service-defaults", "web", Mode="transparent", UpstreamConfig=central)
        await until(lambda: len(server.store.tables.virtual_ips) == 3)
        assert not (await assign("missing", "10.0.0.1")).found
        await assign("other", "10.0.0.1")
        before = server.store.tables.virtual_ips["", "other"]
        assert (await assign("other", "10.0.0.1")).found
        assert server.store.tables.virtual_ips["", "other"] == before  # Consul #21909
        assert (await assign("db", "10.0.0.1")).unassigned_from == [
            v.AddressOwner(ServiceName("other"))
        ]
        request = v.ImplicitUpstreamsRequest(datacenter="dc1", service_name="web")
        (db,) = (await server.call(methods.INTERNAL_IMPLICIT_UPSTREAMS, request)).upstreams
        assert db.addresses == ("240.0.0.1", "10.0.0.1")
        assert db.settings.config == {"connect_timeout_ms": 7}
        assert server.store.tables.nodes.keys() <= {"s1"}


@pytest.mark.parametrize("is_allowed", [True, False])
async def test_bootstrap_entries_need_the_permission_for_permissive_mode_too(
    is_allowed: bool,
) -> None:
    given = (
        {"Kind": "service-defaults", "Name": "a", "MutualTLSMode": "permissive"},
        {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": is_allowed},
        {"Kind": "service-defaults", "Name": "last"},
    )
    entries = tuple(from_map(fields).normalize() for fields in given)
    server = Server(server_config("s1", bootstrap=True, config_entries=entries), Metrics())
    async with running(server):
        find = server.store.config_entries.find
        await until(lambda: find("service-defaults", "last") is not None)
        assert (find("service-defaults", "a") is not None) == is_allowed


async def test_a_check_that_misspells_its_service_does_not_prevent_the_deregistration() -> None:
    server = Server(server_config("s1", bootstrap=True), Metrics())
    async with running(server):
        request = c.RegisterRequest(
            datacenter="dc1",
            node="n",
            address="10.0.0.1",
            service=c.NodeService(service="api"),
            check=c.HealthCheck(check_id="ping", service_id="API"),
        )
        await server.call(methods.CATALOG_REGISTER, request)
        await allocation.enable(server.context)
        removal = c.DeregisterRequest(datacenter="dc1", node="n", service_id="api")
        await server.call(methods.CATALOG_DEREGISTER, removal)
        assert server.store.tables.service("n", "api") is None


async def test_a_freed_address_goes_only_to_the_service_that_had_it() -> None:
    server = Server(server_config("s1", bootstrap=True), Metrics())

    def address(name: str) -> str:
        return server.store.tables.virtual_ips["", name].address_in(v.DEFAULT_NETWORK)

    async def write(kind: str, name: str, op: str = "", **fields: Any) -> None:
        entry = from_map({"Kind": kind, "Name": name, **fields})
        method: Any = methods.CONFIG_ENTRY_DELETE if op else methods.CONFIG_ENTRY_APPLY
        await server.call(method, ConfigEntryRequest(op, "dc1", entry))

    async def register(name: str) -> str:
        service = c.NodeService(service=name, port=1, connect=c.ServiceConnect(native=True))
        request = c.RegisterRequest(datacenter="dc1", node=name, address="::1", service=service)
        await server.call(methods.CATALOG_REGISTER, request)
        return address(name)

    async def remove(name: str) -> None:
        request = c.DeregisterRequest(datacenter="dc1", node=name)
        await server.call(methods.CATALOG_DEREGISTER, request)

    async with running(server):
        await write("proxy-defaults", "global", Config={"protocol": "http"})
        await allocation.enable(server.context)
        everything = [{"Name": "*"}]
        await write("terminating-gateway", "out", Services=everything)
        listener = {"Port": 80, "Protocol": "http", "Services": everything}
        await write("ingress-gateway", "in", Listeners=[listener])
        used = [await register("a")]
        await remove("a")
        assert [await register("a")] == used
        await remove("a")
        used.append(await register("b"))
        used.append((await asyncio.gather(remove("b"), register("c")))[1])
        await remove("c")
        await write("service-defaults", "d")
        used.append(address("d"))
        await write("service-defaults", "d", "delete")
        server.store.tables.former_owners.clear()  # as after a restore
        used.append(await register("e"))
        assert len(set(used)) == 5
        t = server.store.tables
        assert "reservation" not in repr((t.virtual_ips, t.gateway_services, t.nodes, t.index))


@pytest.mark.parametrize("is_central", [False, True])
async def test_the_first_transparent_sidecar_and_earlier_instances_get_tagged_addresses(
    monkeypatch: pytest.MonkeyPatch, is_central: bool
) -> None:
    monkeypatch.setattr(allocation, "BATCH_S", 0)
    server = Server(server_config("s1", bootstrap=True), Metrics())

    async def register(name: str, kind: str = "", **fields: Any) -> None:
        service = c.NodeService(kind, service=name, port=1, **fields)
        request = c.RegisterRequest(datacenter="dc1", node="N", address="10.0.0.1", service=service)
        await server.call(methods.CATALOG_REGISTER, request)

    async def write(**entry: Any) -> None:
        await server.call(
            methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", from_map(entry))
        )

    def tags(*names: str) -> list[str]:
        rows = (server.store.tables.service("N", name) for name in names)
        return [tag for row in rows for tag in row.tagged_addresses or ()]

    async with running(server):
        await register("Proxy", c.CONNECT_PROXY, proxy=c.ConnectProxyConfig("db"))
        await register("native", connect=c.ServiceConnect(native=True))
        await register("out", c.TERMINATING_GATEWAY)
        await write(Kind="terminating-gateway", Name="out", Services=[{"Name": "mail"}])
        assert tags("Proxy", "native", "out") == []
        if is_central:
            await write(Kind="proxy-defaults", Name="global", Mode="transparent")
        else:
            await register(
                "first", c.CONNECT_PROXY, proxy=c.ConnectProxyConfig("web", mode="transparent")
            )
            assert tags("first") == [v.TAG]
        await until(lambda: tags("Proxy", "native", "out") == [v.TAG, v.TAG, "consul-virtual:mail"])
