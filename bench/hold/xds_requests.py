"""Requests to the port for Envoys, of a client that is none."""

import collections
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import grpc
from envoy.service.discovery.v3 import discovery_pb2

from bench.hold.cluster import GRPC_PORT, SERVER_NAME
from bench.hold.scenario import Scenario
from bench.hold.senders import SECONDS_MAX, Send, Target, connect, summarize
from bench.hold.state import NOBODY
from proconsul.dev.waiting import until

METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
CLUSTERS = "type.googleapis.com/envoy.config.cluster.v3.Cluster"

_REGISTER = "/v1/agent/service/register"
_DEREGISTER = "/v1/agent/service/deregister"
_GATEWAY = {"ID": "gateway", "Name": "gateway", "Kind": "mesh-gateway", "Port": 8443}


def open_grpc_port(target: Target) -> None:
    """Registers a gateway with the leader, which then opens its gRPC port. Waits for that."""
    target.cluster.request("PUT", _REGISTER, _GATEWAY, host=target.leader)
    dial = partial(connect, target.leader, GRPC_PORT)
    until(dial, "the gRPC port opens", SECONDS_MAX, not_yet=(ConnectionRefusedError,)).close()


def _subscription(names: int) -> bytes:
    """A first request for so many clusters, about 4 MB long if there are 150,000."""
    request = discovery_pb2.DeltaDiscoveryRequest(type_url=CLUSTERS)
    request.node.id = "nobody"
    request.resource_names_subscribe.extend(f"a cluster's name {number}" for number in range(names))
    encoded: bytes = request.SerializeToString()
    return encoded


def _sender(streams: int, names: int, repeated: int) -> Send:
    """The same request `repeated` times on each of so many streams, ten of them a connection."""

    def send(target: Target) -> str:
        open_grpc_port(target)
        credentials = grpc.ssl_channel_credentials(target.cluster.ca_file.read_bytes())
        request = _subscription(names)
        options = (
            ("grpc.ssl_target_name_override", SERVER_NAME),
            ("grpc.use_local_subchannel_pool", 1),
        )

        def connection(_: int) -> collections.Counter[str]:
            responses: collections.Counter[str] = collections.Counter()
            with grpc.secure_channel(
                f"{target.leader}:{GRPC_PORT}", credentials, options
            ) as channel:
                call = channel.stream_stream(METHOD)
                for stream in [
                    call(iter([request] * repeated), timeout=SECONDS_MAX) for _ in range(10)
                ]:
                    responses[_end(stream)] += 1
            return responses

        with ThreadPoolExecutor(streams // 10) as pool:
            responses = sum(pool.map(connection, range(streams // 10)), collections.Counter())
        target.cluster.request("PUT", f"{_DEREGISTER}/{_GATEWAY['ID']}", host=target.leader)
        return summarize(responses)

    return send


def _end(stream: grpc.Call) -> str:
    """How the server ends a stream."""
    with suppress(grpc.RpcError):
        collections.deque(stream, maxlen=0)
    return str(stream.code().name)


XDS_REQUESTS = (
    Scenario(
        "xDS: 50 streams that ask for 150,000 clusters", NOBODY, _sender(50, 150_000, 1), flood=True
    ),
)
