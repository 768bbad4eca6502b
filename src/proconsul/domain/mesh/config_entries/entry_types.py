"""The table of all kinds of config entries. It imports a kind at its first use, since commands need few.

An agent imports all of them at its start, through `kinds`.
"""

from collections import UserDict
from collections.abc import MutableMapping
from importlib import import_module
from typing import Any, override

from proconsul.domain.mesh.config_entries.entry import ConfigEntry


class _LazyStructs(UserDict[str, Any]):
    """Replaces a value such as "module:Class" by that class when it is read."""

    @override
    def __getitem__(self, key: str) -> Any:
        struct = self.data[key]
        if isinstance(struct, str):
            module, _, name = struct.partition(":")
            struct = self.data[key] = getattr(import_module(f".{module}", __package__), name)
        return struct


ENTRY_TYPES: MutableMapping[str, type[ConfigEntry]] = _LazyStructs(
    {
        "mesh": "mesh:MeshConfigEntry",
        "gateway-policy": "gateway_policy:GatewayPolicyConfigEntry",
        "proxy-defaults": "proxy_defaults:ProxyConfigEntry",
        "service-defaults": "service_defaults:ServiceConfigEntry",
        "service-resolver": "service_resolver:ServiceResolverConfigEntry",
        "service-splitter": "service_splitter:ServiceSplitterConfigEntry",
        "ingress-gateway": "ingress_gateway:IngressGatewayConfigEntry",
        "service-router": "service_router:ServiceRouterConfigEntry",
        "terminating-gateway": "terminating_gateway:TerminatingGatewayConfigEntry",
        "jwt-provider": "jwt_provider:JWTProviderConfigEntry",
        "acme-certificate": "acme_certificate:AcmeCertificateConfigEntry",
        "service-intentions": "service_intentions:ServiceIntentionsConfigEntry",
        "service-failover": "service_failover:ServiceFailoverConfigEntry",
        "exported-services": "exported_services:ExportedServicesConfigEntry",
        "inline-certificate": "certificates:InlineCertificateConfigEntry",
        "file-system-certificate": "certificates:FileSystemCertificateConfigEntry",
        "api-gateway": "api_gateway:APIGatewayConfigEntry",
        "bound-api-gateway": "api_gateway:BoundAPIGatewayConfigEntry",
        "route-policy": "route_policy:RoutePolicyConfigEntry",
        "http-route": "http_route:HTTPRouteConfigEntry",
        "tcp-route": "tcp_route:TCPRouteConfigEntry",
        "shared-keys": "shared_keys:SharedKeysConfigEntry",
        "datacenter-group": "datacenter_group:DatacenterGroupConfigEntry",
        "devices": "devices:DevicesConfigEntry",
    }
)
"""The struct of each kind. A kind follows those that it depends on, and replication writes in this order."""
