"""A branch's gateway has one pair of routes for all other branches (docs/design/tunnels.md)."""

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.gateway_routes import PROXY_CALLERS, SERVER_CALLERS
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import (
    MeshGatewaySnapshot,
    RemoteDatacenter,
    mesh_gateway_resources,
)
from proconsul.mesh.envoy.resources import LISTENER
from proconsul.mesh.xds.retirement import next_listener
from tests.support.simulation.envoy_rules import select_chain

REFUSAL = "envoy.filters.network.direct_response"
RELAY = (ClusterEndpoint("192.0.2.9", 8443),)


def _listener(*others: str, is_sibling: bool = True) -> bytes:
    shops = (RemoteDatacenter(name, (), (), ("hub",), is_sibling=is_sibling) for name in others)
    snapshot = MeshGatewaySnapshot(
        datacenter="shop1",
        domain="consul",
        trust_domain="t.consul",
        binds=(Bind("default", "10.0.0.1", 8443),),
        datacenters=(RemoteDatacenter("hub", RELAY, RELAY, ("hub",)), *shops),
        wan_federation=True,
    )
    (listener,) = mesh_gateway_resources(snapshot, Assembly()).of_type(LISTENER).values()
    return listener.body


@pytest.mark.parametrize(
    ("name", "protocol", "first_filter"),
    [
        ("db.default.shop2.internal.t.consul", "", PROXY_CALLERS),
        ("s1.server.shop2.consul", "", SERVER_CALLERS),
        ("s1.server.shop2.consul", "consul/raft", REFUSAL),
        ("unknown.server.shop1.consul", "", REFUSAL),
        ("db.unknown.shop1.internal.t.consul", "", REFUSAL),
    ],
)
def test_the_default_routes_take_neither_strangers_nor_raft_nor_our_own_names(
    name: str, protocol: str, first_filter: str
) -> None:
    chain = select_chain(Listener.FromString(_listener("shop2")), "tls", name, (protocol,))
    assert chain.filters[0].name == first_filter


def test_an_upgrade_or_a_confinement_keeps_the_open_calls_to_present_branches() -> None:
    before = next_listener(_listener("shop2", "shop3", is_sibling=False), None, 1)
    after = next_listener(_listener("shop2"), before.record, 2)
    retired = {chain.name.partition("#")[0] for chain in after.record.chains if chain.retired_at}
    assert retired == {"shop2.internal.t.consul", "server.shop2.consul"}
    assert next_listener(_listener("shop2", "shop4"), after.record, 3).body == after.body
