"""Datacenters on the loopback and simulated Envoys, for benchmarks. This module measures nothing."""

import asyncio
import http.client
import json
import os
import re
import subprocess
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any

import grpc.aio
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.service.discovery.v3.discovery_pb2 import DeltaDiscoveryRequest, DeltaDiscoveryResponse

from bench.beside import PORT, ROOT, START_S, Program, ours, request, until
from proconsul.dev.world import World
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, SECRET
from proconsul.mesh.xds.server import SERVICE

PROGRAM = ours("ours", ROOT)
NETWORK = "127.73"
GRPC_PORT = 8502
WRITERS = 16


def spawn(
    stack: ExitStack, command: Sequence[str], program: Program = PROGRAM
) -> subprocess.Popen[bytes]:
    """Starts a process, which is killed when the stack closes."""
    environment = {**os.environ, "PYTHONPATH": program.source}
    process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


class Agent:
    """A running agent with a data directory."""

    def __init__(
        self, stack: ExitStack, host: str, config: dict[str, object], program: Program = PROGRAM
    ) -> None:
        named = {"node_name": "n" + host.replace(".", "-"), **config}
        self.host = host
        self.program = program
        self._process = program.start(stack.enter_context(World.empty()), host, named)

    def restart(self) -> None:
        """Kills the agent and starts it again with its data."""
        self._process.kill()
        self._process.start()

    def cpu_s(self) -> float:
        """Returns the CPU time since the last start, including that of threads that have ended."""
        return time.clock_gettime(~self._process.pid << 3 | 2)  # Linux's clock_getcpuclockid

    def memory_mb(self) -> float:
        """Returns the resident memory."""
        pages = int(Path(f"/proc/{self._process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 1e6

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Repeats a request until it succeeds, and returns its JSON. Fails after a minute."""
        _, response = until(
            lambda: request(self.host, method, path, body),
            f"{method} {path} at {self.host}",
            interval_s=0.05,
            accept=lambda response: response[0] == 200,
        )
        return json.loads(response or "null")

    def register(self, service: dict[str, object]) -> None:
        """Registers a service with this agent."""
        self.call("PUT", "/v1/agent/service/register", service)

    def fill(self, instances: Sequence[object]) -> None:
        """Writes many instances to the catalog."""

        def write(writer: int) -> None:
            with closing(http.client.HTTPConnection(self.host, PORT, START_S)) as connection:
                for body in instances[writer::WRITERS]:
                    connection.request("PUT", "/v1/catalog/register", json.dumps(body).encode())
                    if (response := connection.getresponse().read()).strip() != b"true":
                        raise SystemExit(f"a registration at {self.host} fails: {response!r}")

        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, range(WRITERS)))


class Datacenter:
    """Servers and one client agent. The primary datacenter has the number 1."""

    def __init__(
        self, stack: ExitStack, number: int, servers: int, program: Program = PROGRAM
    ) -> None:
        hosts = [f"{NETWORK}.{number}.{server}" for server in range(1, servers + 1)]
        common = {
            "datacenter": f"dc{number}", "primary_datacenter": "dc1", "connect": {"enabled": True},
            "retry_join": hosts, "retry_interval": "300ms", "ports": {"dns": -1},
        }  # fmt: skip
        role = {
            "server": True, "bootstrap_expect": servers,
            "retry_join_wan": [f"{NETWORK}.1.1"], "retry_interval_wan": "300ms",
        }  # fmt: skip
        if servers == 1:  # Consul would wait for up to ten seconds before it elects itself.
            role["performance"] = {"raft_multiplier": 1}
        self.servers = [Agent(stack, host, common | role, program) for host in hosts]
        ports = {"ports": {"dns": -1, "grpc": GRPC_PORT}}
        self.client = Agent(stack, f"{NETWORK}.{number}.100", common | ports, program)

    def is_ready(self) -> bool:
        """Returns True if the client agent gets certificates."""
        return request(self.client.host, "GET", "/v1/agent/connect/ca/leaf/probe")[0] == 200


def federation(stack: ExitStack, *servers: int, program: Program = PROGRAM) -> list[Datacenter]:
    """Starts datacenters with these numbers of servers, and waits until they are ready."""
    datacenters = [
        Datacenter(stack, number, count, program) for number, count in enumerate(servers, 1)
    ]
    for datacenter in datacenters:
        until(datacenter.is_ready, f"{datacenter.client.host} gets a certificate")
    return datacenters


def sidecar(service: str, port: int, **proxy: object) -> dict[str, object]:
    """Returns the registration of a sidecar with the ID `SERVICE-PORT`."""
    proxy = {"DestinationServiceName": service, "LocalServicePort": 8080, **proxy}
    names = {"ID": f"{service}-{port}", "Name": f"{service}-proxy"}
    return {"Kind": "connect-proxy", **names, "Port": port, "Proxy": proxy}


def gateway(host: str) -> dict[str, object]:
    """Returns the registration of a mesh gateway with the ID `gateway`."""
    return {"Kind": "mesh-gateway", "Name": "gateway", "Address": host, "Port": 8443}


def instance(service: str, number: int, address: str = "127.74.0.1") -> dict[str, object]:
    """Returns the catalog's registration of a sidecar on another node. A node has up to ten."""
    proxy = {
        "Kind": "connect-proxy", "ID": f"{service}-{number}", "Service": f"{service}-proxy",
        "Address": address, "Port": 1024 + number, "Proxy": {"DestinationServiceName": service},
    }  # fmt: skip
    return {"Node": f"node-{number // 10}", "Address": "127.74.0.1", "Service": proxy}


class Stream:
    """Behaves like the Envoy of a TCP proxy, but carries no traffic.

    It has its own connection, asks for clusters and listeners and then for the endpoints and secrets that
    they name, and acknowledges every response.
    """

    def __init__(self) -> None:
        self.resources: dict[str, dict[str, bytes]] = defaultdict(dict)
        self.received = 0
        """How many resources and removals have arrived."""
        self._latest: dict[str, list[bytes]] = defaultdict(list)
        self._subscribed: dict[str, set[str]] = defaultdict(set)
        self._changed = asyncio.Event()

    async def run(self, host: str, proxy_id: str, token: str = "", node_name: str = "") -> None:
        """Follows the agent until it is cancelled. With `node_name`, the proxy is one of the catalog."""
        self._subscribed.clear()
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1),
                   ("grpc.enable_http_proxy", 0), ("grpc.initial_reconnect_backoff_ms", 100)]  # fmt: skip
        options.append(("grpc.http2.bdp_probe", 0))  # Envoy sends no such pings
        async with grpc.aio.insecure_channel(f"{host}:{GRPC_PORT}", options) as channel:
            call = channel.stream_stream(
                f"/{SERVICE}/DeltaAggregatedResources",
                DeltaDiscoveryRequest.SerializeToString,
                DeltaDiscoveryResponse.FromString,
            )(wait_for_ready=True, metadata=[("x-consul-token", token)] if token else None)
            first = DeltaDiscoveryRequest(type_url=CLUSTER, node={"id": proxy_id})
            if node_name:
                first.node.metadata.update({"node_name": node_name})
            await call.write(first)
            await call.write(DeltaDiscoveryRequest(type_url=LISTENER))
            async for response in call:
                for reply in self._replies(response):
                    await call.write(reply)

    def _replies(self, response: Any) -> list[Any]:
        kind = response.type_url
        wanted = defaultdict(set)
        bodies = {entry.name: entry.resource.value for entry in response.resources}
        self.resources[kind].update(bodies)
        for name in response.removed_resources:
            self.resources[kind].pop(name, None)
        self._latest[kind] = list(bodies.values())
        self.received += len(bodies) + len(response.removed_resources)
        self._changed.set()
        for name, body in bodies.items() if kind == CLUSTER else ():
            if Cluster.FromString(body).type == Cluster.EDS:
                wanted[ENDPOINT].add(name)
            wanted[SECRET].update(map(bytes.decode, re.findall(rb"roots|leaf:[\w-]+", body)))
        replies = []
        for type_url, names in wanted.items():
            if new := names - self._subscribed[type_url]:
                self._subscribed[type_url] |= new
                replies.append(
                    DeltaDiscoveryRequest(type_url=type_url, resource_names_subscribe=new)
                )
        return [*replies, DeltaDiscoveryRequest(type_url=kind, response_nonce=response.nonce)]

    def is_complete(self) -> bool:
        """Returns True if the listeners and all resources that it has asked for have arrived."""
        has_all = all(
            names <= self.resources[kind].keys() for kind, names in self._subscribed.items()
        )
        return has_all and bool(self.resources[LISTENER])

    def has(self, type_url: str, text: str) -> bool:
        """Returns True if the latest response of a type contains the text."""
        return any(text.encode() in body for body in self._latest[type_url])

    async def wait(self, holds: Callable[[Stream], bool]) -> None:
        """Waits until the condition holds."""
        while not holds(self):
            self._changed.clear()
            await self._changed.wait()


async def all_reach(
    streams: Iterable[Stream], holds: Callable[[Stream], bool], timeout_s: float = START_S
) -> None:
    """Waits until the condition holds for every stream. Raises `TimeoutError`."""
    async with asyncio.timeout(timeout_s):
        for stream in streams:
            await stream.wait(holds)


@asynccontextmanager
async def connected(proxies: Sequence[tuple[Agent, str]]) -> AsyncIterator[list[Stream]]:
    """Gives a stream for each agent and proxy ID, once all have their whole configuration."""
    streams = [Stream() for _ in proxies]
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(stream.run(agent.host, proxy_id))
            for stream, (agent, proxy_id) in zip(streams, proxies, strict=True)
        ]
        await all_reach(streams, Stream.is_complete)
        yield streams
        for task in tasks:
            task.cancel()
