"""The delay and the rate of UDP through the mesh, beside plain UDP on the same link. It needs root.

    python -m bench.udp

A sidecar calls a device in another site, through both gateways. The link has 20 Mbit/s and a round trip of
80 ms. The device returns each datagram, so each figure covers both directions. The plain datagrams go from
one gateway's machine to the other's.
"""

import argparse
import select
import socket
import statistics
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from copy import replace
from functools import partial

from proconsul.dev import netns
from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import DatacenterSpec, Host, WanLink, WorldSpec
from proconsul.dev.waiting import until
from proconsul.dev.world import World
from proconsul.domain.mesh.device_ports import PortList
from proconsul.mesh.envoy.external_target import ExternalTarget

LINK = WanLink(0.08, bytes_per_s=2.5e6, queue_s_max=0.2)
PORT = 7161
SAMPLE_S = 2.0
DEVICE = f"""
import socket
device = socket.socket(type=socket.SOCK_DGRAM)
device.bind(("", {PORT}))
while True:
    device.sendto(*device.recvfrom(2000))
"""
_STAMP = struct.Struct("d")
type NewFlow = Callable[[], socket.socket]


def _round_trips(flow: socket.socket, count: int, size: int) -> list[float]:
    """Spreads the datagrams over `SAMPLE_S`, and returns the seconds until each answer."""
    began = time.monotonic()
    found: list[float] = []
    sent = 0
    while len(found) < count and (now := time.monotonic()) < began + SAMPLE_S + 1:
        while sent < count and began + SAMPLE_S * sent / count <= now:
            flow.send(_STAMP.pack(now).ljust(size))
            sent += 1
        while select.select([flow], [], [], 0.0005)[0]:
            stamp = _STAMP.unpack_from(flow.recv(size))[0]
            found.append(time.monotonic() - stamp)
            if sent < count:
                break
    return found


def _first_answer_s(new_flow: NewFlow) -> float:
    """Raises OSError without an answer."""
    with new_flow() as flow:
        began = time.monotonic()
        flow.send(b"poll")
        flow.recv(9)
        return time.monotonic() - began


def _measure(network: NetnsNetwork, new_flow: NewFlow) -> dict[str, str]:
    """Returns the cells by their rows."""
    network.shape_wan(LINK)
    until(partial(_first_answer_s, new_flow), "the device answers")
    first_s = statistics.median(_first_answer_s(new_flow) for _ in range(5))
    cells = {"The first answer to a new socket, ms": f"{1000 * first_s:.1f}"}
    for row, loss in (("100 small datagrams a second", 0), ("The same with 2% loss", 0.02)):
        network.shape_wan(replace(LINK, loss=loss))
        with new_flow() as flow:
            flow.send(_STAMP.pack(0))
            with suppress(TimeoutError):
                flow.recv(_STAMP.size)
            times_s = _round_trips(flow, 200, 100)
        median, slow = (1000 * statistics.quantiles(times_s, n=100)[at] for at in (49, 94))
        cells[f"{row}: median, ms · 95th percentile, ms · answered"] = (
            f"{median:.1f} · {slow:.0f} · {len(times_s) / 200:.0%}"
        )
    network.shape_wan(LINK)
    count = 3000
    size = 1200
    with new_flow() as flow:
        times_s = _round_trips(flow, count, size)
    offered = 8 * count * size / SAMPLE_S / 1e6
    cells[f"{offered:.1f} Mbit/s of 1,200 bytes each: answered, Mbit/s · median, ms"] = (
        f"{offered * len(times_s) / count:.1f} · {1000 * statistics.median(times_s):.0f}"
    )
    return cells


def _flow(namespace: str, address: tuple[str, int]) -> socket.socket:
    with netns.entered(namespace):
        flow = socket.socket(type=socket.SOCK_DGRAM)
    flow.settimeout(1)
    flow.connect(address)
    return flow


def _add_services(world: World, hub: Host, factory: Host) -> int:
    """Starts the device and both sidecars, and returns the upstream's port."""
    mesh = Mesh(world)
    world.run(factory, "device", [sys.executable, "-IS", "-c", DEVICE])
    config = ExternalTarget.at("127.0.0.1", PortList((), (PORT,))).as_config()
    passing = {"Name": "always", "TTL": "1h", "Status": "passing"}
    sidecar = {"Port": mesh.port(), "Proxy": {"Config": config}, "Checks": [passing]}
    mesh.register(factory, {"Name": "plc", "Port": PORT, "Connect": {"SidecarService": sidecar}})
    mesh.envoy(factory, "plc", "-sidecar-for=plc")
    wanted = {**upstream("plc", "factory", "local"), "DevicePort": PORT, "DeviceUDP": True}
    return mesh.service(hub, "scada", wanted).upstream_ports["plc"]


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    spec = WorldSpec((DatacenterSpec("hub"), DatacenterSpec("factory")), log_level="INFO")
    network = NetnsNetwork()
    with World(spec, network) as world:
        world.start()
        hub, factory = world.gateways()
        port = _add_services(world, hub, factory)
        addresses = {"plain UDP": (factory.wan, PORT), "the mesh": ("127.0.0.1", port)}
        columns = {
            name: _measure(network, partial(_flow, network.namespace(hub), address))
            for name, address in addresses.items()
        }
    print(f"| | {' | '.join(columns)} |\n|---|{'---:|' * len(columns)}")
    for row in columns["the mesh"]:
        print(f"| {row} | {' | '.join(cells[row] for cells in columns.values())} |")


if __name__ == "__main__":
    main()
