"""What Envoy itself says about the resources of a proxy (`--mode validate`)."""

import subprocess
from pathlib import Path

from envoy.config.bootstrap.v3 import bootstrap_pb2
from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.listener.v3 import listener_components_pb2
from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import (
    http_connection_manager_pb2 as http_pb2,
)
from google.protobuf import json_format

from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.clusters import socket_address
from proconsul.mesh.envoy.listeners import tcp_filter
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    ENDPOINT,
    FILTER,
    LISTENER,
    ROUTE,
    SECRET,
    ResourceSet,
    pack,
)
from proconsul.mesh.envoy.successors import with_successors
from tests.interop.envoy_support import envoy_binary

_AGENT = {
    "node": {"id": "proxy", "cluster": "proxy"},
    "static_resources": {"clusters": [{"name": "agent"}]},
    "dynamic_resources": {
        "ads_config": {
            "api_type": "DELTA_GRPC",
            "transport_api_version": "V3",
            "grpc_services": [{"envoy_grpc": {"cluster_name": "agent"}}],
        }
    },
}


def validation_errors(resources: ResourceSet, folder: Path) -> str:
    """Returns what Envoy finds wrong or deprecated, or nothing.

    Envoy is given all resources at its start. Endpoints, routes and filters cannot stand by themselves there,
    so each of them gets a cluster or a listener of its own.
    """
    resources = with_successors(resources, Assembly(), is_extended=True)
    bootstrap = json_format.ParseDict(_AGENT, bootstrap_pb2.Bootstrap())
    static = bootstrap.static_resources
    for resource in resources.of_type(CLUSTER).values():
        static.clusters.add().MergeFromString(resource.body)
    for resource in resources.of_type(ENDPOINT).values():
        cluster = static.clusters.add(name=f"endpoints of {resource.name}")
        cluster.load_assignment.MergeFromString(resource.body)
    for resource in resources.of_type(SECRET).values():
        static.secrets.add().MergeFromString(resource.body)
    for resource in resources.of_type(LISTENER).values():
        static.listeners.add().MergeFromString(resource.body)
    for resource in resources.of_type(ROUTE).values():
        router = http_pb2.HttpFilter(name="router", typed_config=pack(router_pb2.Router()))
        http = http_pb2.HttpConnectionManager(stat_prefix="routes", http_filters=[router])
        http.route_config.MergeFromString(resource.body)
        network_filter = listener_components_pb2.Filter(name="http", typed_config=pack(http))
        listener = static.listeners.add(
            name=f"routes of {resource.name}", address=socket_address("127.0.0.1", 0)
        )
        listener.filter_chains.add(filters=[network_filter])
    for resource in resources.of_type(FILTER).values():
        listener = static.listeners.add(name=resource.name, address=socket_address("127.0.0.1", 0))
        settings = TypedExtensionConfig.FromString(resource.body).typed_config
        tested = listener_components_pb2.Filter(name=resource.name, typed_config=settings)
        listener.filter_chains.add(filters=[tested, tcp_filter("last", "agent", 1)])
    config = folder / "validated.pb"
    config.write_bytes(bootstrap.SerializeToString())
    argv = [envoy_binary(), "--mode", "validate", "-l", "warning", "-c", str(config)]
    outcome = subprocess.run(argv, capture_output=True, text=True, check=False)
    is_accepted = outcome.returncode == 0 and "deprecated" not in outcome.stderr.lower()
    return "" if is_accepted else outcome.stderr + outcome.stdout
