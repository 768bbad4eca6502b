"""What the end-to-end tests of the federation share: measuring, Envoy's view, single RPCs."""

import itertools
import json
import os
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from proconsul.dev import netns, netns_rules
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import GATEWAY_PORT, Host
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World
from proconsul.domain.base import encode
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.wire.netrpc import encode_request, response_decoder
from tests.support.status_json import route_in

QUIET_MACHINE = bool(os.environ.get("PROCONSUL_QUIET_MACHINE"))
"""`make test-all` sets this for tests marked `timed`. They then assert times, and accept no timeouts."""

HEALED_S = 30.0 if QUIET_MACHINE else WAIT_TIMEOUT_S
"""What the federation may take to be whole again."""
LEAVE_S = WAIT_TIMEOUT_S
"""A leave is answered once it is done, the drain included."""
RPC_PORT = 8300
settles: Callable[..., Any] = partial(
    until, interval_s=0.2, not_yet=(OSError, AssertionError, LookupError)
)
"""Waits until a function's assertions about eventually consistent state hold."""


def measured[T](what: str, condition: Callable[[], T], timeout_s: float = HEALED_S) -> T:
    """`until`, and how long it took goes to the test's output."""
    started = time.monotonic()
    result = until(condition, what, timeout_s)
    print(f"[measured] {what}: {time.monotonic() - started:.2f} s")
    return result


def proven(what: str, prove: Callable[[World, float], object], world: World) -> float:
    """A step of `worlds.proof` within HEALED_S; the seconds it took."""
    started = time.monotonic()
    prove(world, HEALED_S)
    took = time.monotonic() - started
    print(f"[measured] {what}: {took:.2f} s")
    return took


def first_servers(world: World) -> list[Host]:
    """One per datacenter."""
    return [world.servers(d.name)[0] for d in world.spec.datacenters]


def pairs(world: World) -> Iterator[tuple[Host, Host]]:
    """First servers of every two different datacenters, in both orders."""
    return itertools.permutations(first_servers(world), 2)


def leader_of(world: World, datacenter: str) -> Host:
    """Waits until the datacenter has a leader, and returns it."""
    servers = {f"{server.lan}:{RPC_PORT}": server for server in world.servers(datacenter)}

    def has_leader() -> Host:
        address = world.api(world.servers(datacenter)[0]).get("/v1/status/leader")
        assert address in servers, f"the leader is {address!r}"
        return servers[address]

    return settles(has_leader)


def gateways_pass(world: World) -> None:
    """Waits until every server sees all gateways pass. A federation can be whole before that."""

    def all_pass() -> None:
        for server, datacenter in itertools.product(world.servers(), world.spec.datacenters):
            api = world.api(server)
            name = datacenter.name
            found = api.get("/v1/health/service/mesh-gateway", dc=name, passing=1)
            assert len(found) == datacenter.gateways, f"{server.label} sees {len(found)} in {name}"

    settles(all_pass)


def envoy_endpoints(world: World, gateway: Host, cluster: str) -> set[str]:
    """Addresses ("ip:port") that the gateway's Envoy uses in a cluster. Raises OSError, Missing.

    Gateways with a critical check stay in the cluster for the case that no other is left.
    """
    found = world.envoy_admin(gateway).get("/clusters", format="json")
    for status in found.get("cluster_statuses", ()):
        if status["name"] == cluster:
            out = set()
            for host in status.get("host_statuses", ()):
                if host.get("health_status", {}).get("eds_health_status") == "UNHEALTHY":
                    continue
                address = host["address"]["socket_address"]
                out.add(f"{address['address']}:{address['port_value']}")
            return out
    raise Missing(f"the Envoy of {gateway.label} has no cluster {cluster}")


def envoys_agree(world: World) -> None:
    """Every Envoy has exactly the gateways of every other datacenter. Raises Missing, OSError."""
    for gateway in world.gateways():
        for datacenter in world.spec.datacenters:
            if datacenter.name == gateway.datacenter.name:
                continue
            wanted = {f"{g.wan}:8443" for g in world.gateways(datacenter.name)}
            found = envoy_endpoints(world, gateway, f"server.{datacenter.name}.consul")
            if found != wanted:
                raise Missing(f"{gateway.label} has {sorted(found)} of {datacenter.name}")


def cluster_stat(world: World, gateway: Host, pattern: str) -> int:
    """The sum of Envoy's counters whose names match the regular expression."""
    path = f"/stats?filter={quote(pattern)}"
    text = world.envoy_admin(gateway).request("GET", path)[2].decode()
    return sum(int(line.rsplit(":", 1)[1]) for line in text.splitlines() if ": " in line)


def counter(world: World, host: Host, name: str, labels: Mapping[str, str] | None = None) -> float:
    """The total of a counter of an agent, over all labels but those given, from its Prometheus
    metrics.

    They need `telemetry.prometheus_retention_time`.
    """
    texts = [f'{label}="{value}"' for label, value in (labels or {}).items()]
    status, _, body = world.api(host).request("GET", "/v1/agent/metrics?format=prometheus")
    text = body.decode()
    assert status == 200, text
    wanted = name.replace(".", "_")
    total = 0.0
    for line in text.splitlines():
        metric, _, value = line.rpartition(" ")
        if metric.partition("{")[0] in {wanted, f"{wanted}_total"} and all(
            text in metric for text in texts
        ):
            total += float(value)
    return total


def federation_status(world: World, host: Host) -> dict[str, Any]:
    """As the command `federation status -format json` gets it."""
    report: dict[str, Any] = world.api(host, WAIT_TIMEOUT_S).get("/v1/internal/federation-status")
    return report


def status_command(world: World, host: Host, *flags: str) -> tuple[int, str]:
    """Exit status and output of `federation status` against the host's agent."""
    return command(world, host, "federation", "status", *flags)


def status_shows(world: World, host: Host, code: int, *phrases: str) -> None:
    """Waits until `federation status` ends with this exit status and prints these messages."""
    flags = [f"-token={world.spec.acl.master}"] if world.spec.acl else []

    def status_is_right() -> None:
        found, text = status_command(world, host, *flags)
        assert found == code, text
        assert all(phrase in text for phrase in phrases), text

    settles(status_is_right)


def failing_row(world: World, host: Host, datacenter: str) -> dict[str, Any]:
    """Returns a row of `federation status -format json`. Raises Missing unless it reports a failure."""
    code, text = status_command(world, host, "-format=json")
    if code != 1 or not text.startswith("{"):
        raise Missing(f"exit status {code}: {text[:300]}")
    return status_row(json.loads(text), datacenter)


def command(world: World, host: Host, *arguments: str) -> tuple[int, str]:
    """Exit status and output of a command against the host's agent."""
    done = subprocess.run(
        [*world.programs.proconsul(), *arguments],
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
        env={**os.environ, "CONSUL_HTTP_ADDR": world.url(host)},
    )
    return done.returncode, done.stdout + done.stderr


def breaks_connections(world: World, server: Host) -> None:
    """Break all connections that the server has to gateways (Linux with INET_DIAG_DESTROY)."""
    network = world.network
    assert isinstance(network, NetnsNetwork)
    for _ in range(2):  # what was being made when the first one looked
        killed = ["ss", "-K", "-Htn", f"dport = :{GATEWAY_PORT}"]
        netns.run(network.command(server, killed))


def status_row(report: dict[str, Any], datacenter: str) -> dict[str, Any]:
    """The row of one datacenter. Raises Missing."""
    if row := route_in(report, datacenter):
        return row
    raise Missing(f"no row of {datacenter} in {json.dumps(report)[:300]}")


def server_rpc(world: World, server: Host, method: str, body: bytes) -> bytes:
    """One RPC to a server as another server of its datacenter would send it. Raises OSError."""
    keys = world.pki.keys(server)
    context = ssl.create_default_context(cafile=str(keys.ca))
    context.load_cert_chain(keys.certificate, keys.key)
    context.set_alpn_protocols(["consul/rpc-single"])
    raw = world.network.connect(server, (server.lan, RPC_PORT), WAIT_TIMEOUT_S)
    name = f"server.{server.datacenter.name}.consul"
    with raw, context.wrap_socket(raw, server_hostname=name) as stream:
        stream.sendall(encode_request(method, 1, body))
        decoder = response_decoder(1 << 20)
        while (response := decoder.next()) is None:
            data = stream.recv(65536)
            if not data:
                raise OSError("the server closed the connection")
            decoder.feed(data)
    if response.error:
        raise OSError(response.error)
    return response.body


def apply_federation_state(world: World, server: Host, op: str, datacenter: str) -> None:
    """Upsert or delete a federation state without gateways, in the primary."""
    state = FederationState(datacenter=datacenter, mesh_gateways=[])
    primary = world.spec.primary.name
    request = FederationStateRequest(datacenter=primary, op=op, state=state)
    server_rpc(world, server, "FederationState.Apply", encode(request))


def nothing_exchanged(world: World) -> None:
    """No server tried to reach a server of another datacenter directly.

    Use it instead of the stricter `proof.isolated` after an outage. The diagnosis also dials the gateways of
    a silent datacenter directly, which the routers count and drop. The primary's leader starts it unasked.
    """
    assert isinstance(world.network, NetnsNetwork)
    counters = world.network.counters()
    forbidden = (netns_rules.ELSEWHERE, netns_rules.INTO_SERVERS, netns_rules.NOT_GATEWAY)
    assert not any(counts.get(chain) for counts in counters.values() for chain in forbidden), (
        counters
    )


def agents_in(directory: Path) -> list[str]:
    """Returns the processes whose command line names the directory, after finding a decoy."""
    with subprocess.Popen(
        ["sh", "-c", "echo; read -r _", directory], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as decoy:
        decoy.stdout.readline()
        assert any("read -r" in line for line in _command_lines(directory)), "/proc hides processes"
    return _command_lines(directory)


def _command_lines(directory: Path) -> list[str]:
    found = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            text = entry.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue
        if str(directory) in text and "dev" not in text.split():
            found.append(text)
    return found
