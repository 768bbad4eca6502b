"""What idle spokes cost a real relay that has the configuration of 100 datacenters. Needs root.

    .venv/bin/python -m bench.sites.relay [-spokes 10] [-relays 1] [-datacenters 100] [-seconds 60]

Each real datacenter is a network namespace with a server and an Envoy, which `proconsul setup` has made.
Every second spoke is a branch. The other datacenters have a federation state and an address that responds
to checks, but no servers, so they add no gossip. The topic `simulated` covers that.
"""

import argparse
import asyncio
import re
import socketserver
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, redirect_stdout
from copy import replace
from pathlib import Path
from typing import NamedTuple

from bench.memory import cpu_s, memory_mb
from bench.sites.figure import Figure
from proconsul.dev import netns
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.types import ServiceAddress
from proconsul.domain.federation import states
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.net import tcp, trust
from proconsul.net.tls import client_handshake
from proconsul.rpc import methods
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.dialer import TYPE_BYTE_TLS, Purpose
from proconsul.util import defaults
from tests.e2e.setup_federation import GET, Node
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

START_S = 600.0
SETTLE_S = 60.0
PORT = 8443
ETHERNET_BYTES = 14
COUNTERS = """*mangle
-A INPUT -s 10.9.0.1 -i lan
-A OUTPUT -d 10.9.0.1 -o lan
-A INPUT -s 10.9.0.1 -i lan -p tcp --syn
-A OUTPUT -d 10.9.0.1 -o lan -p tcp --syn
COMMIT
"""
"""These rules count a machine's traffic with the first relay, in both directions."""


class Traffic(NamedTuple):
    connections: int
    bytes: int


def measure(
    spokes: int = 10, relays: int = 1, datacenters: int = 100, seconds: float = 60.0
) -> Iterator[Figure]:
    """Yields the figures of the first relay, which is also the primary."""
    netns.check_available()
    with ExitStack() as stack:
        stack.enter_context(redirect_stdout(sys.stderr))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        numbers = range(1, relays + spokes + 2)
        *shells, others = stack.enter_context(some_machines(directory, numbers, COUNTERS))
        stack.enter_context(_serving_banners(others))
        nodes = [Node(shell, f"dc{shell.number}", "m", "server,gateway") for shell in shells]
        kinds = {"spoke": nodes[relays::2], "branch": nodes[relays + 1 :: 2]}
        names = [f"dc{number}" for number in range(len(nodes) + 1, datacenters + 1)]
        _start_relays(nodes[:relays])
        _add_datacenters(nodes[0], names, others.address)
        _wait_for_routes(nodes[0], names)
        for kind, members in kinds.items():
            for node in members:
                _set_up(node, nodes[0], f"-{kind}")
                _wait_for_routes(node, names)
        time.sleep(SETTLE_S)
        setting = f"{datacenters} datacenters, {spokes} real spokes, {relays} relaying"
        figures = [*_idle_figures(nodes[0], kinds, seconds, setting)]
        for node in nodes[relays:]:  # A spoke that is cut off would be cheap, too.
            node.until(f"{GET}/status/leader?dc={nodes[relays].datacenter}", ":8300")
    yield from figures


def _set_up(node: Node, primary: Node, option: str = "") -> None:
    node.run(f"PATH={Path(peers.envoy()).parent}:$PATH")
    join = ""
    if node is not primary:
        invite = f"proconsul federation invite {option} -role server -role gateway"
        output = primary.until(f"{invite} {node.datacenter}")
        join = "-join " + re.findall(r"proconsul1_\S+", output)[0]
    if error := node.set_up(join):
        raise RuntimeError(error)


def _start_relays(relays: list[Node]) -> None:
    primary = relays[0]
    for node in relays:
        _set_up(node, primary)
        node.run(f"export CONSUL_HTTP_TOKEN={primary.run('cat own/config/tokens/management')}")
        node.wait_until_ready()
    primary.until(f"proconsul federation relays {' '.join(node.datacenter for node in relays)}")


def _wait_for_routes(node: Node, names: Sequence[str]) -> None:
    """Waits until the machine's Envoy serves, and has clusters for all these datacenters."""
    (path,) = re.findall(r"-admin-bind unix://(\S+)", node.commands["connect"])
    admin = f"sleep 2; curl -sS -m 20 --unix-socket {path} localhost"
    until_seen(node.shell, f"{admin}/ready", "LIVE", START_S)
    count = f"{admin}/clusters | grep -cE '^server.({'|'.join(names)}).consul::added_via_api'"
    until_seen(node.shell, count, f"^{len(names)}$", START_S)


def _add_datacenters(primary: Node, names: Sequence[str], address: str) -> None:
    """Adds spokes without servers."""
    own = primary.shell.directory / "own"
    identity = (own / "data" / defaults.AGENT_CERT_FILE).read_text()
    token = (own / "config/tokens/management").read_text().strip()
    primary.until(f"{GET}/internal/federation-state/dc1", "mesh-gateway")
    with netns.entered(primary.shell.namespace):
        asyncio.run(_write_states(primary.shell.address, identity, token, names, address))
    primary.run(f"proconsul federation site -spoke {' '.join(names)}")


async def _write_states(
    server: str, identity: str, token: str, names: Sequence[str], address: str
) -> None:
    """Copies the primary's federation state under each name, with another address."""
    deadline = asyncio.get_running_loop().time() + 60
    context = trust.client_context(verify=False)
    trust.load_pair(context, identity, identity)
    plain = await tcp.connect((server, 8300), deadline)
    await plain.write(bytes([TYPE_BYTE_TLS]))
    stream = await client_handshake(plain, context, deadline=deadline)
    await stream.write(bytes([Purpose.RPC_SINGLE.type_byte]))
    client = RpcClientStream(stream, 4 << 20)
    query = states.FederationStateQuery(datacenter="dc1", target_datacenter="dc1", token=token)
    body = await client.call(methods.FEDERATION_STATE_GET.name, encode(query))
    original = decode(body, states.FederationStateResponse).state
    assert original
    (row,) = original.mesh_gateways or []
    service = replace(row.service, tagged_addresses={"wan": ServiceAddress(address, PORT)})
    for name in names:
        gateway = replace(row, node=replace(row.node, datacenter=name), service=service)
        request = states.FederationStateRequest(
            datacenter="dc1",
            op=states.FEDERATION_UPSERT,
            state=states.FederationState(name, [gateway]),
            token=token,
        )
        await client.call(methods.FEDERATION_STATE_APPLY.name, encode(request))
    stream.abort()


class _BannerHandler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        self.request.recv(4096)
        self.request.sendall(Banner.READY.encode())


@contextmanager
def _serving_banners(machine: Machine) -> Iterator[None]:
    with netns.entered(machine.namespace):
        server = socketserver.ThreadingTCPServer((machine.address, PORT), _BannerHandler)
    server.daemon_threads = True
    server.socket.listen(1024)
    with server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def _idle_figures(
    relay: Node, kinds: dict[str, list[Node]], seconds: float, setting: str
) -> Iterator[Figure]:
    spokes = [node for nodes in kinds.values() for node in nodes]
    pids = {"Envoy": _pid(relay, "--drain-time-s"), "agent": _pid(relay, "agent")}
    started = time.monotonic()
    cpu_before = {name: cpu_s(pid) for name, pid in pids.items()}
    before = {node: _traffic(node) for node in spokes}
    time.sleep(seconds)
    elapsed_s = time.monotonic() - started
    shares = {name: (cpu_s(pid) - cpu_before[name]) / elapsed_s for name, pid in pids.items()}
    after = {node: _traffic(node) for node in spokes}
    for kind, nodes in kinds.items():
        rate = max(after[node].connections - before[node].connections for node in nodes) / elapsed_s
        kb = max(after[node].bytes - before[node].bytes for node in nodes) / elapsed_s / 1000
        yield Figure(
            f"The busiest idle {kind} at a real relay ({setting})",
            f"{rate:.2f} connections/s, {kb:.2f} kB/s",
            "under 1 connection/s and 2 kB/s",
            rate < 1 and kb < 2,
        )
    yield Figure(
        "All CPU time of that relay, divided by its real spokes",
        ", ".join(f"{name} {share / len(spokes):.2%} of a core" for name, share in shares.items()),
    )
    at_relay, at_spoke = (memory_mb(_pid(node, "--drain-time-s"))[1] for node in (relay, spokes[0]))
    yield Figure(
        "Envoy's private memory there", f"relay {at_relay:.0f} MB, spoke {at_spoke:.0f} MB"
    )


def _traffic(node: Node) -> Traffic:
    saved = netns.run(netns.command(node.shell.namespace, ["iptables-save", "-c", "-t", "mangle"]))
    rules = re.findall(r"\[(\d+):(\d+)\] -A (.*)", saved)
    return Traffic(
        sum(int(packets) for packets, _, rule in rules if "SYN" in rule),
        sum(
            int(size) + ETHERNET_BYTES * int(packets)
            for packets, size, rule in rules
            if "SYN" not in rule
        ),
    )


def _pid(node: Node, argument: str) -> int:
    """Returns the process on a machine that has this argument."""
    pids = netns.run(["ip", "netns", "pids", node.shell.namespace]).split()
    return next(
        int(pid) for pid in pids if argument in Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, argument_default=argparse.SUPPRESS)
    for name in ("spokes", "relays", "datacenters", "seconds"):
        parser.add_argument(f"-{name}", type=int)
    for figure in measure(**vars(parser.parse_args())):
        sys.stdout.write(f"{figure.work}: {figure.measured}\n")


if __name__ == "__main__":
    main()
