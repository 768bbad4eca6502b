"""What the registration of an upstream changes in its discovery chain. Does not load Envoy's types."""

from msgspec import UNSET

from proconsul.domain.catalog.types import MeshGatewayConfig, Upstream
from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.mesh.envoy.settings import Settings

PREPARED_QUERY = "prepared_query"


def overrides_of(upstream: Upstream, datacenter: str, default_mode: str) -> DiscoveryChainRequest:
    """Returns the request for the chain, without a name. The other arguments are those of the proxy."""
    settings = Settings(upstream.config)
    has_json = any(map(settings.text, ("envoy_listener_json", "envoy_cluster_json")))
    return DiscoveryChainRequest(
        evaluate_in_datacenter=upstream.datacenter or datacenter,
        evaluate_in_namespace=DEFAULT_NAMESPACE,
        override_mesh_gateway=MeshGatewayConfig(upstream.mesh_gateway.mode or default_mode),
        override_protocol="tcp" if upstream.device_port else settings.text("protocol").lower(),
        override_connect_timeout_ns=round(settings.seconds("connect_timeout_ms") * 1e9),
        without_nearest=has_json or UNSET,
    )
