"""A made-up kind of proxy that needs every type of resource: HTTPS in front of one backend.

The listener's certificate is a secret, and its routes are a resource of their own.
"""

from pathlib import Path

from envoy.config.core.v3 import config_source_pb2
from envoy.config.listener.v3 import listener_components_pb2, listener_pb2
from envoy.config.route.v3 import route_components_pb2, route_pb2
from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import (
    http_connection_manager_pb2 as http_pb2,
)
from envoy.extensions.transport_sockets.tls.v3 import common_pb2, secret_pb2, tls_pb2

from proconsul.mesh.envoy.clusters import new_cluster, socket_address, with_endpoints
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority
from proconsul.mesh.envoy.resources import ResourceSet, XdsResource, pack
from tests.support.certs import CertificateFiles

NAME = "entrance"
"""Of the listener, its routes and its certificate."""
_ADS = config_source_pb2.ConfigSource(
    ads=config_source_pb2.AggregatedConfigSource(), resource_api_version="V3"
)


def https_proxy(
    address: tuple[str, int], backend: str, endpoint: ClusterEndpoint, files: CertificateFiles
) -> ResourceSet:
    """Listens on `address` and leads all requests to the cluster `backend`."""
    return ResourceSet.of(
        [
            XdsResource.of(NAME, _listener(address)),
            XdsResource.of(NAME, _routes(backend)),
            XdsResource.of(NAME, _secret(files)),
            *with_endpoints(new_cluster(backend, 1.0), (Priority((endpoint,)),)),
        ]
    )


def _listener(address: tuple[str, int]) -> listener_pb2.Listener:
    certificate = secret_pb2.SdsSecretConfig(name=NAME, sds_config=_ADS)
    tls = tls_pb2.DownstreamTlsContext(
        common_tls_context=tls_pb2.CommonTlsContext(
            tls_certificate_sds_secret_configs=[certificate]
        )
    )
    router = http_pb2.HttpFilter(name="router", typed_config=pack(router_pb2.Router()))
    http = http_pb2.HttpConnectionManager(
        stat_prefix=NAME,
        rds=http_pb2.Rds(config_source=_ADS, route_config_name=NAME),
        http_filters=[router],
    )
    chain = listener_components_pb2.FilterChain(
        transport_socket={"name": "tls", "typed_config": pack(tls)},
        filters=[listener_components_pb2.Filter(name="http", typed_config=pack(http))],
    )
    return listener_pb2.Listener(name=NAME, address=socket_address(*address), filter_chains=[chain])


def _routes(backend: str) -> route_pb2.RouteConfiguration:
    route = route_components_pb2.Route(
        match=route_components_pb2.RouteMatch(prefix="/"),
        route=route_components_pb2.RouteAction(cluster=backend),
    )
    host = route_components_pb2.VirtualHost(name="all", domains=["*"], routes=[route])
    return route_pb2.RouteConfiguration(name=NAME, virtual_hosts=[host])


def _secret(files: CertificateFiles) -> secret_pb2.Secret:
    chain, key = (Path(path).read_bytes() for path in (files.certificate, files.key))
    return secret_pb2.Secret(
        name=NAME,
        tls_certificate=common_pb2.TlsCertificate(
            certificate_chain={"inline_bytes": chain}, private_key={"inline_bytes": key}
        ),
    )
