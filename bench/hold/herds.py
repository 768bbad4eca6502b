"""Thundering herds: many short requests that become ready in the same loop iteration."""

from __future__ import annotations

import collections
import json
import queue
import time
from concurrent.futures import ThreadPoolExecutor, wait

import grpc
from bench.hold.cluster import GRPC_PORT, RPC_PORT, SERVER_NAME
from bench.hold.hostile_peers import streams
from bench.hold.http_writes import entry, send_all
from bench.hold.rpc_calls import call
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, exchange, hold, http, summarize
from bench.hold.state import MANAGER, NOBODY, READER, WRITER
from bench.hold.xds_requests import CLUSTERS, METHOD
from envoy.service.discovery.v3 import discovery_pb2

HERD = 150
"""An agent accepts 200 connections from one address."""
_KEY = "/v1/kv/own/herd"


def _put(path: str, body: object) -> tuple[str, str, bytes]:
    return "PUT", path, json.dumps(body).encode()


def _gets(target: Target, paths: list[str], who: str) -> list[bytes]:
    return [http("GET", path, token=target.token(who), close=True) for path in paths]


def _events(target: Target) -> str:
    """Events cannot be removed. An agent keeps the last 256."""
    fired = [("PUT", f"/v1/event/fire/herd-{number}", b"x" * 100) for number in range(256)]
    send_all(target, fired, 4, MANAGER)
    return exchange({target.leader: _gets(target, ["/v1/event/list?pretty"] * HERD, MANAGER)})


def _large_entry(target: Target) -> str:
    sources = [{"Name": f"service-{number}", "Action": "allow"} for number in range(1000)]
    path = "/v1/config/service-intentions/herd"
    send_all(target, [entry("service-intentions", "herd", Sources=sources)], 1, MANAGER)
    paths = [f"{path}?n={number}" for number in range(HERD)]
    responses = exchange({target.leader: _gets(target, paths, MANAGER)})
    send_all(target, [("DELETE", path, b"")], 1, MANAGER)
    return responses


def _large_value(target: Target) -> str:
    def change() -> None:
        time.sleep(1)
        send_all(target, [("PUT", _KEY, b"y" * 512_000)], 1)

    send_all(target, [("PUT", _KEY, b"x" * 512_000)], 1)
    index = target.index(_KEY)
    paths = [f"{_KEY}?index={index}&wait=5s&pretty&n={number}" for number in range(HERD // 2)]
    reads = _gets(target, paths, READER)
    responses = exchange({target.leader: reads, target.cluster.client: reads}, meanwhile=change)
    send_all(target, [("DELETE", _KEY, b"")], 1)
    return responses


def _monitors(target: Target) -> str:
    monitor = http("GET", "/v1/agent/monitor?loglevel=trace&logjson", token=target.token(READER))
    refused = [
        ("GET", f"/v1/kv/{number}{'%22' * escapes}", b"")
        for number in range(100)
        for escapes in (1300, 20_000)
    ]
    with ThreadPoolExecutor(1) as pool:
        pool.submit(hold, target.leader, [monitor] * HERD, seconds=3)
        time.sleep(1)
        return send_all(target, refused, 10, NOBODY)


def _forwarded_queries(target: Target) -> str:
    """A follower passes the queries on to the leader. Its other clients must still get through."""
    follower = next(host for host in target.cluster.servers if host != target.leader)
    query = call("Catalog.ListServices", MinQueryIndex=1 << 60, MaxQueryTime=60 * 10**9)
    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(hold, follower, [streams(4000, query)] * 3, RPC_PORT, seconds=8)
        while not wait([sent], timeout=0.1).done:
            target.cluster.request("PUT", _KEY, b"x", host=follower)
    target.cluster.request("DELETE", _KEY, host=follower)
    return sent.result()


def _upstreams(count: int) -> dict[str, object]:
    upstreams = [
        {"DestinationName": f"service-{number}", "LocalBindPort": 3000 + number}
        for number in range(count)
    ]
    proxy = {"DestinationServiceName": "web", "Upstreams": upstreams}
    return {"Kind": "connect-proxy", "Port": 2000, "Proxy": proxy}


def _first_clusters(target: Target) -> str:
    """Asks for the proxy's clusters as an Envoy would, and leaves after the first response."""
    credentials = grpc.ssl_channel_credentials(target.cluster.ca_file.read_bytes())
    options = (("grpc.ssl_target_name_override", SERVER_NAME),)
    request = discovery_pb2.DeltaDiscoveryRequest(type_url=CLUSTERS)
    request.node.id = "herd"
    outbox: queue.Queue[bytes | None] = queue.Queue()
    outbox.put(request.SerializeToString())
    with grpc.secure_channel(f"{target.leader}:{GRPC_PORT}", credentials, options) as channel:
        stream = channel.stream_stream(METHOD)(
            iter(outbox.get, None),
            timeout=20,
            metadata=(("x-consul-token", target.token(MANAGER)),),
            wait_for_ready=True,
        )
        try:
            response = discovery_pb2.DeltaDiscoveryResponse.FromString(next(stream))
        except grpc.RpcError:
            return str(stream.code().name)
        finally:
            outbox.put(None)
    return f"{len(response.resources)} clusters"


def _envoys(proxy: dict[str, object]) -> Send:
    """Registers the proxy with the leader's agent, and connects five Envoys for it."""

    def send(target: Target) -> str:
        registration = _put("/v1/agent/service/register", {"Name": "herd", **proxy})
        send_all(target, [registration], 1, MANAGER)
        with ThreadPoolExecutor(5) as pool:
            responses = collections.Counter(pool.map(_first_clusters, [target] * 5))
        send_all(target, [("PUT", "/v1/agent/service/deregister/herd", b"")], 1, MANAGER)
        return summarize(responses)

    return send


def _mesh_gateway(target: Target) -> str:
    """The gateway needs a cluster for each service that has an instance in the mesh."""
    node = {"Node": "meshed", "Address": "10.255.0.4"}
    services = (
        {"Service": f"service-{n}", "Port": 1, "Connect": {"Native": True}} for n in range(400)
    )
    send_all(
        target, [_put("/v1/catalog/register", {**node, "Service": s}) for s in services], 4, MANAGER
    )
    responses = _envoys({"Kind": "mesh-gateway", "Port": 8443})(target)
    send_all(target, [_put("/v1/catalog/deregister", node)], 1, MANAGER)
    return responses


def _heavy_proxies(target: Target) -> str:
    node = {"Node": "node-0", "SkipNodeUpdate": True}
    ids = [f"herd-{number}" for number in range(16)]
    proxies = [{"ID": id_, "Service": "web", **_upstreams(1000)} for id_ in ids]
    send_all(target, [_put("/v1/catalog/register", {**node, "Service": p}) for p in proxies], 1)
    paths = ["/v1/health/connect/web", "/v1/catalog/connect/web", "/v1/catalog/node/node-0"]
    reads = _gets(target, paths, READER)
    responses = exchange({target.leader: reads, target.cluster.client: reads})
    removals = [_put("/v1/catalog/deregister", {"Node": "node-0", "ServiceID": id_}) for id_ in ids]
    send_all(target, removals, 1)
    return responses


def _cached_services(target: Target) -> str:
    """Asks for more responses than the cache keeps for one client, so that each is fetched anew."""
    token, packets = target.token(READER), []
    for first in range(0, 400, 4):
        paths = [f"/v1/health/service/service-{first + n}?cached" for n in range(4)]
        packets.append(b"".join(http("GET", p, token=token, close=p == paths[-1]) for p in paths))
    return exchange({target.leader: packets})


def _new_leaves(target: Target) -> str:
    names = (f"herd-{time.monotonic_ns()}-{number}" for number in range(HERD))
    paths = [f"/v1/agent/connect/ca/leaf/{name}" for name in names]
    return exchange({target.leader: _gets(target, paths, MANAGER)})


def _small_transactions(target: Target) -> str:
    body = json.dumps([{"KV": {"Verb": "get", "Key": "a"}}] * 25).encode()
    packet = http("PUT", "/v1/txn", body) * 2 + http("PUT", "/v1/txn", body, close=True)
    return exchange({target.leader: [packet] * HERD})


def _self_among_tasks(target: Target) -> str:
    """The agent reports the number of its tasks, and the cache has just ended many of them."""
    for _ in range(10):
        _cached_services(target)
    return exchange({target.leader: _gets(target, ["/v1/agent/self"] * HERD, READER)})


HERDS = (
    Scenario("herd: 150 lists of 256 events", MANAGER, _events),
    Scenario("herd: 150 reads of an entry with 1,000 sources", MANAGER, _large_entry),
    Scenario("herd: 150 blocking reads of a value of 512 KB", READER, _large_value),
    Scenario("herd: 12,000 blocking queries through a follower", NOBODY, _forwarded_queries),
    Scenario("herd: refused long URLs while 150 monitors are open", READER, _monitors),
    Scenario("herd: 5 Envoys of a sidecar with 400 upstreams", MANAGER, _envoys(_upstreams(400))),
    Scenario("herd: 5 Envoys of a mesh gateway for 400 services", MANAGER, _mesh_gateway),
    Scenario("herd: 16 proxies with 1,000 upstreams each", WRITER, _heavy_proxies),
    Scenario("herd: cached reads of 400 services", READER, _cached_services),
    Scenario("herd: the agent itself, after 4,000 cached reads", READER, _self_among_tasks),
    Scenario("herd: 150 new leaf certificates", MANAGER, _new_leaves),
    Scenario("herd: 450 small transactions", NOBODY, _small_transactions),
)
