"""Snapshot -> Envoy resources. The golden file is rewritten with PROCONSUL_REWRITE_GOLDEN=1."""

import json
import os
import random
from copy import replace
from pathlib import Path
from typing import Any

from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.endpoint.v3 import endpoint_pb2
from envoy.config.listener.v3 import listener_pb2
from google.protobuf.json_format import MessageToDict
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import (
    LocalServer,
    LocalService,
    MeshGatewaySnapshot,
    RemoteDatacenter,
    mesh_gateway_resources,
)
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, ResourceSet

GOLDEN = Path(__file__).parents[3] / "golden" / "envoy" / "mesh_gateway.json"
BY_NAME = "the cluster with the server name"
ADDRESSES = tuple(ClusterEndpoint(f"192.0.2.{n}", 8443) for n in (3, 1, 2))
SNAPSHOT = MeshGatewaySnapshot(
    datacenter="dc1",
    domain="consul",
    trust_domain="1234.consul",
    binds=(Bind("wan", "192.0.2.9", 443), Bind("lan", "10.0.0.9", 8443)),
    datacenters=(
        RemoteDatacenter("dc3", (ClusterEndpoint("gw.dc3.example.com", 443),) * 2, ()),
        RemoteDatacenter(
            "dc2", ADDRESSES, (ClusterEndpoint("192.0.2.3", 8443, healthy=False), *ADDRESSES[1:])
        ),
        RemoteDatacenter("dc1", ADDRESSES, ADDRESSES),
    ),
    servers=(
        LocalServer("s2", ClusterEndpoint("10.0.0.2", 8300)),
        LocalServer("S1", ClusterEndpoint("10.0.0.1", 8300, healthy=False)),
    ),
    services=(LocalService("web", (ClusterEndpoint("10.0.0.5", 20000, weight=9),)),),
    wan_federation=True,
)


def resources_of(snapshot: MeshGatewaySnapshot) -> ResourceSet:
    return mesh_gateway_resources(snapshot, Assembly())


def decoded(resources: ResourceSet) -> dict[str, Any]:
    def every(type_url: str, kind: Any) -> dict[str, Any]:
        return {
            name: MessageToDict(kind.FromString(resource.body), preserving_proto_field_name=True)
            for name, resource in resources.of_type(type_url).items()
        }

    return {
        "clusters": every(CLUSTER, cluster_pb2.Cluster),
        "endpoints": every(ENDPOINT, endpoint_pb2.ClusterLoadAssignment),
        "listeners": every(LISTENER, listener_pb2.Listener),
    }


def server_names(resources: ResourceSet) -> dict[str, str]:
    """Server name -> cluster, of the first listener."""
    listener = next(iter(decoded(resources)["listeners"].values()))
    return {
        name: next(row["typed_config"] for row in chain["filters"] if "typed_config" in row).get(
            "cluster", BY_NAME
        )
        for chain in listener.get("filter_chains", ())
        if "application_protocols" not in chain["filter_chain_match"]
        for name in chain["filter_chain_match"]["server_names"]
    }


def test_golden() -> None:
    text = json.dumps(decoded(resources_of(SNAPSHOT)), indent=1, sort_keys=True) + "\n"
    if os.environ.get("PROCONSUL_REWRITE_GOLDEN"):
        GOLDEN.write_text(text)
    assert text == GOLDEN.read_text()


def test_every_name_leads_where_it_should() -> None:
    resources = resources_of(SNAPSHOT)
    assert server_names(resources) == {
        "*.dc2.internal.1234.consul": "dc2.internal.1234.consul",
        "*.dc3.internal.1234.consul": "dc3.internal.1234.consul",
        "server.dc2.consul": "server.dc2.consul",
        "*.server.dc2.consul": "server.dc2.consul",
        "server.dc3.consul": "server.dc3.consul",
        "*.server.dc3.consul": "server.dc3.consul",
        "server.dc1.consul": "server.dc1.consul",
        "s1.server.dc1.consul": "s1.server.dc1.consul",
        "s2.server.dc1.consul": "s2.server.dc1.consul",
        "*.default.dc1.internal.1234.consul": BY_NAME,
    }
    unnamed = set(resources.of_type(CLUSTER)) ^ set(server_names(resources).values())
    assert unnamed == {BY_NAME, "web.default.dc1.internal.1234.consul"}


def test_servers_are_hidden_unless_exposed() -> None:
    names = server_names(resources_of(replace(SNAPSHOT, wan_federation=False)))
    assert not [name for name in names if "server" in name]
    assert "*.dc2.internal.1234.consul" in names


def test_listener_without_anything_behind_it() -> None:
    bare = replace(SNAPSHOT, datacenters=(), servers=(), services=(), wan_federation=False)
    resources = resources_of(bare)
    assert not resources.of_type(CLUSTER)
    assert server_names(resources) == {"*.default.dc1.internal.1234.consul": BY_NAME}
    assert len(resources.of_type(LISTENER)) == 2
    # The first route changes filter chains alone, which Envoy does in place.
    empty, full = (decoded(resources_of(s))["listeners"] for s in (bare, SNAPSHOT))
    for name, listener in full.items():
        del listener["filter_chains"], empty[name]["filter_chains"]
        assert listener == empty[name]


def test_host_names_go_into_the_cluster_together_with_addresses() -> None:
    mixed = (ClusterEndpoint("gw.example.com", 443), ClusterEndpoint("192.0.2.1", 443))
    snapshot = replace(SNAPSHOT, datacenters=(RemoteDatacenter("dc2", mixed, mixed),))
    resources = resources_of(snapshot)
    cluster = decoded(resources)["clusters"]["server.dc2.consul"]
    assert cluster["type"] == "STRICT_DNS"
    assert len(cluster["load_assignment"]["endpoints"][0]["lb_endpoints"]) == 2
    assert "server.dc2.consul" not in resources.of_type(ENDPOINT)


def test_odd_names_and_addresses_do_not_spoil_the_rest() -> None:
    snapshot = replace(
        SNAPSHOT,
        servers=(
            LocalServer("*", ClusterEndpoint("10.0.0.7", 8300)),
            LocalServer("a b", ClusterEndpoint("10.0.0.7", 8300)),
            LocalServer("", ClusterEndpoint("10.0.0.7", 8300)),
            LocalServer("s1", ClusterEndpoint("", 8300)),
            LocalServer("x.y", ClusterEndpoint("10.0.0.7", 0)),
            LocalServer("s2", ClusterEndpoint("10.0.0.2", 8300)),
        ),
    )
    resources = resources_of(snapshot)
    local = {name for name in resources.of_type(CLUSTER) if name.endswith("server.dc1.consul")}
    assert local == {f"{n}server.dc1.consul" for n in ("", "s1.", "s2.", "x.y.")}


@settings(max_examples=30, deadline=None)
@given(st.randoms(use_true_random=False))
def test_a_mere_reordering_gives_the_same_bytes(rng: random.Random) -> None:
    def shuffled(items: tuple[Any, ...]) -> tuple[Any, ...]:
        doubled = [*items, rng.choice(items)]
        rng.shuffle(doubled)
        return tuple(doubled)

    other = replace(
        SNAPSHOT,
        binds=shuffled(SNAPSHOT.binds),
        servers=shuffled(SNAPSHOT.servers),
        services=shuffled(SNAPSHOT.services),
        datacenters=shuffled(
            tuple(replace(dc, gateways=shuffled(dc.gateways)) for dc in SNAPSHOT.datacenters)
        ),
    )
    assert resources_of(other) == resources_of(SNAPSHOT)
