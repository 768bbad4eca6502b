"""A mesh with default deny, in which each sidecar has its own token and may call five services.

It uses only the HTTP API and xDS, so that every program gets the same requests. This module measures nothing.
"""

import asyncio
import http.client
import json
import random
import sys
from collections import defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

from grpc.aio import AioRpcError

from bench import beside
from bench.mesh_support import Stream, all_reach
from proconsul.mesh.envoy.resources import ENDPOINT, LISTENER

UPSTREAMS = 5
PODS_PER_NODE = 30
WRITERS = 8
TIMEOUT_S = 900.0


def put(host: str, path: str, body: object, token: str = beside.MASTER) -> Any:
    """Returns the JSON of the response. Raises SystemExit unless the write succeeds."""
    with closing(http.client.HTTPConnection(host, beside.PORT, TIMEOUT_S)) as connection:
        connection.request("PUT", path, json.dumps(body).encode(), {"X-Consul-Token": token})
        response = connection.getresponse()
        data = response.read()
    if response.status != 200:
        raise SystemExit(f"PUT {host}{path}: {response.status} {data[:200]!r}")
    return json.loads(data or "null")


def _node(pod: int) -> str:
    return f"node-{pod // PODS_PER_NODE}-virtual"


def _address(pod: int) -> str:
    return f"10.{100 + pod // 10_000}.{100 + pod // 100 % 100}.{100 + pod % 100}"


class Mesh:
    """Pod number `n` belongs to service number `n % services`."""

    def __init__(self, server: str, services: int, *, is_transparent: bool) -> None:
        self._server = server
        self._is_transparent = is_transparent
        self.names = names = [f"s{number:05}" for number in range(services)]
        rng = random.Random(1)
        self._upstreams = {
            name: [other for other in rng.sample(names, UPSTREAMS + 1) if other != name][:UPSTREAMS]
            for name in names
        }
        self._callers: dict[str, list[str]] = defaultdict(list)
        self._streams: dict[str, list[Stream]] = defaultdict(list)
        self._tokens: dict[int, str] = {}
        self.envoys: list[asyncio.Task[None]] = []

    def _service(self, pod: int) -> str:
        return self.names[pod % len(self.names)]

    def prepare(self, connected: range, others: Iterable[int] = ()) -> None:
        """Writes tokens and intentions for the pods that will be `connected`, and registers the `others`."""
        for name in dict.fromkeys(map(self._service, connected)):
            for upstream in self._upstreams[name]:
                self._callers[upstream].append(name)
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(self._register, others))
            list(pool.map(self._write_intentions, self._callers))
            list(pool.map(self._create_token, connected))

    def _create_token(self, pod: int) -> None:
        token = {"ServiceIdentities": [{"ServiceName": self._service(pod)}]}
        self._tokens[pod] = put(self._server, "/v1/acl/token", token)["SecretID"]

    def _write_intentions(self, service: str) -> None:
        sources = [{"Name": name, "Action": "allow"} for name in self._callers[service]]
        entry = {"Kind": "service-intentions", "Name": service, "Sources": sources}
        put(self._server, "/v1/config", entry)

    def _register(self, pod: int, client: str = "", name: str = "") -> None:
        """Registers a service and its sidecar: with a client agent, or else in the catalog."""
        name = name or self._service(pod)
        proxy: dict[str, object] = {"DestinationServiceName": name, "LocalServicePort": 8080}
        if self._is_transparent:
            proxy["Mode"] = "transparent"
        else:
            ports = enumerate(self._upstreams.get(name, ()), 9000)
            proxy["Upstreams"] = [{"DestinationName": to, "LocalBindPort": at} for at, to in ports]
        sidecar = {"Kind": "connect-proxy", "Port": 20000, "Proxy": proxy}
        for suffix, fields in (("", {"Port": 8080}), ("-sidecar-proxy", sidecar)):
            row = {"ID": f"pod-{pod}{suffix}", "Address": _address(pod), **fields}
            row["Name" if client else "Service"] = name + suffix
            if client:
                put(client, "/v1/agent/service/register", row, self._tokens[pod])
                continue
            check = {"CheckID": row["ID"], "ServiceID": row["ID"], "Status": "passing"}
            body = {"Node": _node(pod), "Address": "10.0.0.1", "Service": row, "Check": check}
            put(self._server, "/v1/catalog/register", body)

    async def start(self, group: asyncio.TaskGroup, pods: Iterable[int], client: str = "") -> None:
        """Registers pods in turn, and starts their Envoys. Returns when all know their upstreams' pods."""
        started = []
        for pod in pods:
            if pod not in self._tokens:
                await asyncio.to_thread(self._create_token, pod)
            await asyncio.to_thread(self._register, pod, client)
            self._streams[self._service(pod)].append(stream := Stream())
            host, node = (client, "") if client else (self._server, _node(pod))
            envoy = _run_envoy(stream, host, f"pod-{pod}-sidecar-proxy", self._tokens[pod], node)
            self.envoys.append(group.create_task(envoy))
            started.append((pod, stream))
        for pod, stream in started:
            await all_reach([stream], Stream.is_complete, TIMEOUT_S)
            for upstream in self._upstreams[self._service(pod)]:
                await _receive([stream], ENDPOINT, upstream)
            for caller in self._callers[self._service(pod)]:
                await _receive(self._streams[caller], ENDPOINT, _address(pod))

    async def change_intention(self, turn: int) -> None:
        """Allows one more call between two connected services, and waits for the Envoys of both."""
        destination = self.names[turn]
        callers = self._callers[self.names[turn]]
        source = next(name for name in self.names[turn + 1 :] if name not in callers)
        callers.append(source)
        await asyncio.to_thread(self._write_intentions, destination)
        await _receive(self._streams[destination], LISTENER, source)
        if self._is_transparent:
            await _receive(self._streams[source], ENDPOINT, destination)

    async def add_service(self, turn: int) -> None:
        """Registers a service with a sidecar, which nobody may call."""
        await asyncio.to_thread(self._register, 100_000 + turn, name=f"new{turn}")


async def _run_envoy(stream: Stream, host: str, proxy_id: str, token: str, node: str) -> None:
    """Reconnects as Envoy does, and says so, because that adds to the costs."""
    while True:
        try:
            await stream.run(host, proxy_id, token, node)
        except (AioRpcError, asyncio.InvalidStateError) as error:
            print(f"{proxy_id} reconnects: {' '.join(str(error).split())}", file=sys.stderr)
        await asyncio.sleep(1)


async def _receive(streams: Iterable[Stream], type_url: str, text: str) -> None:
    await all_reach(streams, partial(_holds, type_url, text.encode()), TIMEOUT_S)


def _holds(type_url: str, text: bytes, stream: Stream) -> bool:
    return any(text in body for body in stream.resources[type_url].values())
