"""The seven traps of Envoy's reverse tunnels (ADR 64).

Each test runs with our resources, and as a control with the remedy taken out of them. If a control fails
with a new Envoy, that trap may be gone.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.reverse_tunnel.v3.reverse_tunnel_pb2 import ReverseTunnel

from proconsul.domain.mesh.config_entries.tls_options import TlsOptions
from proconsul.mesh.envoy import clusters
from proconsul.mesh.envoy.leases import pop_leases
from proconsul.mesh.envoy.legacy_tunnels import relay as tunnel_relay
from proconsul.mesh.envoy.options import ProxyOptions
from proconsul.mesh.envoy.resources import edit_configs
from tests.interop.tunnel_support import Sites, running_sites, service_in, wait_until_cut, works
from tests.support.mesh_signers import Signer

pytestmark = [
    pytest.mark.peer,
    pytest.mark.deadline(150),
    pytest.mark.parametrize(
        "has_remedy",
        [
            pytest.param(True, id="ours"),
            pytest.param(False, id="control", marks=pytest.mark.extended),
        ],
    ),
]
PROXY_HEADER = b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n"


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    async with running_sites(tmp_path) as running:
        yield running


async def test_1_a_tunnel_shows_neither_frames_nor_server_names(
    sites: Sites, has_remedy: bool
) -> None:
    def plain_cluster(cluster: Cluster) -> None:
        if cluster.name.startswith("tunnel~"):
            cluster.ClearField("transport_socket")

    def plain_listener(listener: Listener) -> None:
        if listener.name.startswith("tunnel-relay~"):
            listener.filter_chains[0].ClearField("transport_socket")

    if not has_remedy:
        sites.edit_cluster = plain_cluster
        sites.edit_listener = plain_listener
    hub, _ = await sites.start("hub", "shop")
    assert await works(await sites.call(hub, "shop"))
    for secret in (b"PRI * HTTP/2.0", service_in("shop").encode()):
        assert (secret not in hub.tap.seen) is has_remedy


async def test_2_a_spoke_cannot_claim_the_name_of_another(sites: Sites, has_remedy: bool) -> None:
    def check_only_the_datacenter(listener: Listener) -> None:
        for chain in listener.filter_chains:
            for handshake in edit_configs(chain.filters, ReverseTunnel):
                handshake.validation.node_id_format = ""

    if not has_remedy:
        sites.edit_listener = check_only_the_datacenter
    shop = await sites.register("shop")
    ship = await sites.register("ship")
    (hub,) = await sites.start("hub")
    assert await sites.greet(hub, ship.id, ship.leaf, ship.id, "ship")
    assert not await sites.greet(hub, ship.id, ship.leaf, ship.id, shop.id)
    assert await sites.greet(hub, ship.id, ship.leaf, shop.id, "ship") is not has_remedy


async def test_3_one_tunnel_serves_all_workers_of_a_relay(sites: Sites, has_remedy: bool) -> None:
    def spread_connections(listener: Listener) -> None:
        if listener.name.startswith("tunnel~"):
            listener.ClearField("socket_options")

    if not has_remedy:
        sites.edit_listener = spread_connections
    hub, _ = await sites.start("hub", "shop", workers=32 if has_remedy else 4)
    await sites.call(hub, "shop")
    assert all(await asyncio.gather(*(sites.attempt(hub, "shop") for _ in range(40)))) is has_remedy
    assert hub.tap.tunnels == 1


async def test_4_new_roots_options_and_sites_use_up_no_tunnel(
    sites: Sites, has_remedy: bool
) -> None:
    def depend_on_anchors(cluster: Cluster) -> None:
        if cluster.name.startswith("tunnel~"):
            cluster.metadata.filter_metadata["test"]["anchors"] = sites.anchors["shop"]

    if not has_remedy:
        sites.edit_cluster = depend_on_anchors
    hub, shop = await sites.start("hub", "shop")
    earlier = await sites.call(hub, "shop")
    of_hub = Signer.root()
    of_shop = Signer.root()
    hub.leaf = of_hub.gateway_leaf("hub")
    shop.leaf = of_shop.gateway_leaf("shop")
    sites.anchors["shop"] = of_shop.pem
    sites.trust = replace(sites.trust, roots_pem=of_hub.pem, other_domains=("u.consul",))
    sites.options = ProxyOptions(
        outgoing_tls=TlsOptions(tls_min_version="TLSv1_2"),
        headers_kb_max=96,
        keepalive={clusters.TCP_KEEPIDLE: 99},
    )
    await sites.register("ship")
    for gateway in (hub, shop):
        await gateway.has_settled("ship")
    assert await works(earlier)
    assert await works(await sites.attempt(hub, "shop")) is has_remedy
    hub.tap.close()
    assert await works(await sites.call(hub, "shop"))


async def test_5_a_spoke_replaces_an_unused_tunnel_that_a_nat_forgot(
    sites: Sites, has_remedy: bool
) -> None:
    def edit(cluster: Cluster) -> None:
        cluster.ClearField("health_checks")  # they would use the tunnel
        if cluster.name.startswith("tunnel-relay~") and not has_remedy:
            cluster.ClearField("upstream_bind_config")

    sites.edit_cluster = edit
    hub, shop = await sites.start("hub", "shop")
    await shop.envoy.shows(
        "/stats?filter=^listener.mesh_gateway_tunnels.downstream_cx_active", "active: 1"
    )
    hub.tap.forget()
    if has_remedy:
        await hub.envoy.shows("/stats?filter=handshake.accepted", "accepted: 2")
        assert await works(await sites.call(hub, "shop"))
    else:
        await asyncio.sleep(30)
        assert await hub.count("handshake.accepted") == 1


async def test_6_a_revocation_ends_open_tunnels(sites: Sites, has_remedy: bool) -> None:
    def only_close_the_entrance(listener: Listener) -> None:
        for chain in listener.filter_chains:
            pop_leases(chain)

    if not has_remedy:
        sites.edit_listener = only_close_the_entrance
    hub, _ = await sites.start("hub", "shop")
    earlier = await sites.call(hub, "shop")
    sites.anchors["shop"] = Signer.root().pem
    sites.cut_off(branches={"shop": 1})
    await sites.register("ship")
    await hub.has_settled("ship")
    if has_remedy:
        await wait_until_cut(earlier)
        await hub.envoy.shows("/stats?usedonly", "ssl.fail_verify_error")
    assert await works(await sites.attempt(hub, "shop")) is not has_remedy


async def test_7_no_tunnel_reaches_a_unix_socket(sites: Sites, has_remedy: bool) -> None:
    def accept_behind_the_transit(listener: Listener) -> None:
        if listener.name.startswith("transit"):
            listener.filter_chains.append(tunnel_relay.handshake_chain("shop", shop.id))

    shop = await sites.register("shop")
    if not has_remedy:
        sites.edit_listener = accept_behind_the_transit
    (hub,) = await sites.start("hub")
    is_accepted = await sites.greet(hub, shop.id, shop.leaf, shop.id, "shop", prefix=PROXY_HEADER)
    await sites.attempt(hub, "shop", 3)
    process = hub.envoy.process
    if has_remedy:
        assert not is_accepted
        assert await sites.greet(hub, shop.id, shop.leaf, shop.id, "shop")
    else:
        assert await asyncio.to_thread(process.wait, 60) == -signal.SIGABRT
        process.returncode = 0  # otherwise the fixture reports the crash
