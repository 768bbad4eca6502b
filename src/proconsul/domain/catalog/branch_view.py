"""What a branch learns about the instances of another datacenter (docs/design/branches.md)."""

from proconsul.domain.catalog import types as c
from proconsul.domain.options import QueryOptions


class BranchLookupRequest(QueryOptions, frozen=True, gc=False):
    """Requests the instances of a service, or the mesh gateways if `service` is empty."""

    datacenter: str = ""
    service: str = ""
    connect: bool = False
    """Asks for the proxies that accept the service's calls."""


def instance_for_branch(row: c.CheckServiceNode) -> c.CheckServiceNode:
    """Returns the fields that calls and DNS need. Subsets and prepared queries select by tags and metadata.

    The fields are listed one by one, so that a new one stays hidden.
    """
    node = row.node
    service = row.service
    has_labels = service.kind != c.MESH_GATEWAY
    return c.CheckServiceNode(
        c.Node(
            node=node.node,
            address=node.address,
            datacenter=node.datacenter,
            tagged_addresses=node.tagged_addresses,
            meta=node.meta if has_labels else None,
        ),
        c.NodeService(
            kind=service.kind,
            id=service.id,
            service=service.service,
            tags=service.tags if has_labels else None,
            meta=service.meta if has_labels else None,
            address=service.address,
            tagged_addresses=service.tagged_addresses,
            port=service.port,
            ports=service.ports,
            weights=service.weights,
            proxy=c.ConnectProxyConfig(service.proxy.destination_service_name),
            connect=c.ServiceConnect(native=service.connect.native),
        ),
        [
            c.HealthCheck(
                node=check.node,
                check_id=check.check_id,
                status=check.status,
                service_id=check.service_id,
                service_name=check.service_name,
            )
            for check in row.checks or ()
        ],
    )
