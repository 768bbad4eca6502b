"""How much there is in the catalog, as Consul counts it."""

from proconsul.domain.catalog.types import (
    API_GATEWAY,
    CONNECT_PROXY,
    CONSUL_SERVICE,
    INGRESS_GATEWAY,
    MESH_GATEWAY,
    TERMINATING_GATEWAY,
)
from proconsul.domain.operator.types import ServiceUsage
from proconsul.state.tables import Tables

_MESH_KINDS = (API_GATEWAY, CONNECT_PROXY, INGRESS_GATEWAY, MESH_GATEWAY, TERMINATING_GATEWAY)


def usage(t: Tables) -> ServiceUsage:
    """The sizes of the tables, which costs nothing that grows with the number of instances."""
    kinds = {kind: len(rows) for kind, rows in t.service_kinds.items()}
    instances = sum(map(len, t.service_names.values()))
    in_mesh = sum(map(len, t.connect_names.values()))  # proxies, and services without one
    mesh = {kind: kinds.get(kind, 0) for kind in _MESH_KINDS}
    mesh["connect-native"] = max(in_mesh - mesh[CONNECT_PROXY], 0)
    servers = len(t.service_names.get(CONSUL_SERVICE, ()))
    return ServiceUsage(
        nodes=len(t.nodes),
        services=len(t.service_names),
        service_instances=instances,
        connect_service_instances=mesh,
        billable_service_instances=max(instances - sum(kinds.values()) - servers, 0),
    )
