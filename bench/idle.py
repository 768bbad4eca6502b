"""The bytes of an idle site with three upstreams, which it has called once. `bench.links` prints them.

The site is a full member with one server and one gateway. It calls dc1, or another spoke on the path `relay`.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from proconsul.client import calls
from proconsul.dev import netns, proof
from proconsul.dev.mesh import upstream
from proconsul.dev.programs import Programs
from proconsul.dev.waiting import Missing
from proconsul.testing.worlds import DatacenterSpec, NetnsNetwork, Software, WanLink, World
from tests.e2e.calls.entries import entry
from tests.e2e.exchanges.topology import CALLER, TUNNEL, Topology, wait
from tests.e2e.peered_clusters import cluster_spec

SITE = "site"
SERVICES = ("orders", "prices", "stock")
APPLICATION_PORT = 8080
SETTLING_S = 330.0
"""By then gossip has slowed down, and most connections of the start have closed."""
MONTH_S = 30 * 86400


def idle_gb_per_month(programs: Programs, path: str, relays: Sequence[str], idle_s: float) -> float:
    """Counts both directions for `idle_s`, with all headers. `path` is `gateways`, `relay` or `TUNNEL`."""
    software = Software.CURRENT_CONSUL if programs.current_consul else Software.PROCONSUL
    home = f"dc{len(relays) + 1}" if path == "relay" else "dc1"
    config = {"config_entries": {"bootstrap": [entry("proxy-defaults", "global")]}}
    datacenter = partial(DatacenterSpec, software=software, agent_config=config)
    names = dict.fromkeys((*relays, home, SITE))
    spec = replace(cluster_spec(software), datacenters=tuple(map(datacenter, names)))
    network = NetnsNetwork()
    with World(spec, network, programs) as world:
        world.start()
        proof.ready(world, 240)
        topology = Topology(world, (), ())
        if relays:
            setting = {
                "Relays": [*relays],
                "AddSpokes": {"relay": [SITE, home], TUNNEL: [SITE]}.get(path, []),
                "AddOutboundOnly": [SITE] if path == TUNNEL else [],
            }
            call = calls.federation.set_relays(body=setting)
            wait(lambda: topology.mesh.primary.execute(call), "the relays are named")
        network.shape_wan(WanLink(0.08))
        _call_upstreams(topology, home)
        time.sleep(SETTLING_S)
        (gateway,) = world.gateways(SITE)
        before = network.wan_bytes(gateway)
        time.sleep(idle_s)
        return (network.wan_bytes(gateway) - before) / idle_s * MONTH_S / 1e9


def _call_upstreams(topology: Topology, home: str) -> None:
    mesh = topology.mesh
    (called,) = topology.world.gateways(home)
    (caller,) = topology.world.gateways(SITE)
    application = [sys.executable, "-m", "http.server", "-b", "127.0.0.1", str(APPLICATION_PORT)]
    topology.world.run(called, "application", application)
    if topology.world.spec.datacenters[0].software is Software.PROCONSUL:
        mesh.configure("service-failover", "*", Mode="nearest")  # as `services add` does
    ports = {name: mesh.port() for name in SERVICES}
    for name in SERVICES:
        mesh.configure("service-defaults", name, Protocol="http")
        mesh.configure("service-intentions", name, Sources=[{"Name": CALLER, "Action": "allow"}])
        topology.start_sidecar(mesh, called, {"Name": name, "ID": name, "Port": APPLICATION_PORT})
    upstreams = ({**upstream(name, home), "LocalBindPort": port} for name, port in ports.items())
    topology.start_sidecar(mesh, caller, {"Name": CALLER, "ID": CALLER, "Port": 1}, *upstreams)
    for name, port in ports.items():
        wait(partial(_call, topology.namespace(caller), port), f"{name} responds")


def _call(namespace: str, port: int) -> None:
    with netns.connect(namespace, ("127.0.0.1", port), 10) as connection:
        connection.sendall(b"HEAD / HTTP/1.1\r\nHost: service\r\n\r\n")
        if b" 200 " not in (response := connection.recv(99)):
            raise Missing(repr(response))
