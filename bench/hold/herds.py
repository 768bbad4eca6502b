"""Thundering herds: many short requests that become ready in the same loop iteration."""

import collections
import json
import queue
from concurrent.futures import ThreadPoolExecutor, wait

import grpc
from envoy.service.discovery.v3 import discovery_pb2

from bench.hold.cluster import GRPC_PORT, RPC_PORT, SERVER_NAME
from bench.hold.hostile_peers import streams
from bench.hold.http_writes import send_all
from bench.hold.rpc_calls import call
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, hold, summarize
from bench.hold.state import MANAGER, NOBODY
from bench.hold.xds_requests import CLUSTERS, METHOD

_KEY = "/v1/kv/own/herd"


def _put(path: str, body: object) -> tuple[str, str, bytes]:
    return "PUT", path, json.dumps(body).encode()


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


HERDS = (
    Scenario(
        "herd: 12,000 blocking queries through a follower", NOBODY, _forwarded_queries, flood=True
    ),
    Scenario(
        "herd: 5 Envoys of a sidecar with 400 upstreams",
        MANAGER,
        _envoys(_upstreams(400)),
        flood=True,
    ),
)
