"""The form in which peers share an instance (`agent/grpc-external/services/peerstream`).

Exporter and importer both reduce an instance to this form, so neither relies on the other side.
"""

from collections.abc import Sequence
from copy import replace

from msgspec import UNSET

from proconsul.domain.catalog import types as c
from proconsul.domain.fields import Later
from proconsul.domain.mesh import virtual_ips

_CHECK_NAME = "overall-check"
_PLATFORM_IP = "virtual"
"""The tag of a virtual IP that a platform such as Kubernetes has assigned."""


def shared_instance(row: c.CheckServiceNode) -> c.CheckServiceNode:
    """Returns an instance without proxy settings and virtual IPs, and with at most one check."""
    service = shared_service(row.service)
    check = overall_check(row)
    return c.CheckServiceNode(shared_node(row.node), service, [check] if check else None)


def shared_node(node: c.Node) -> c.Node:
    """Returns a node without its indexes."""
    return replace(node, create_index=0, modify_index=0, locality=_known(node.locality))


def shared_service(service: c.NodeService) -> c.NodeService:
    """Returns the fields that discovery needs. A sidecar also keeps the names by which it is called."""
    tagged = {
        tag: address
        for tag, address in sorted((service.tagged_addresses or {}).items())
        if tag != _PLATFORM_IP and not tag.startswith(virtual_ips.TAG)
    }
    weights = service.weights
    proxy = service.proxy
    shared = c.NodeService(
        service.kind,
        service.id,
        service.service,
        tags=service.tags or None,
        address=service.address,
        tagged_addresses=tagged or None,
        meta=service.meta or None,
        port=service.with_default_port().port,
        ports=service.ports or UNSET,
        weights=weights if weights and weights.is_valid() else c.DEFAULT_WEIGHTS,
        locality=_known(service.locality),
        peer_name=service.peer_name,
    )
    if service.kind != c.CONNECT_PROXY:
        return shared
    return replace(
        shared,
        proxy=c.ConnectProxyConfig(proxy.destination_service_name, proxy.destination_service_id),
        connect=c.ServiceConnect(peer_meta=service.connect.peer_meta),
    )


def _known(locality: Later[c.Locality]) -> Later[c.Locality]:
    return locality if locality and (locality.region or locality.zone) else UNSET


def overall_check(row: c.CheckServiceNode) -> c.HealthCheck | None:
    """Returns one check with the worst status of an instance's checks, if it has any.

    Any other status than passing and warning is critical. Consul exports the status `maintenance`, which
    its own DNS and proxies then take for healthy.
    """
    if not row.checks:
        return None
    statuses = {check.status for check in row.checks} - {c.PASSING}
    return c.HealthCheck(
        row.node.node,
        f"{row.service.id}:{_CHECK_NAME}",
        _CHECK_NAME,
        c.CRITICAL if statuses - {c.WARNING} else c.WARNING if statuses else c.PASSING,
        service_id=row.service.id,
        service_name=row.service.service,
        peer_name=row.service.peer_name,
    )


def as_sidecars(
    gateways: Sequence[c.CheckServiceNode], service: str, meta: c.PeerMeta
) -> list[c.CheckServiceNode]:
    """Returns our mesh gateways in the role of a service's sidecars, with the IDs that Consul gives them."""
    name = service + c.SIDECAR_SUFFIX
    return [
        replace(
            gateway,
            service=c.NodeService(
                c.CONNECT_PROXY,
                f"{name}-instance-{at}",
                name,
                address=gateway.service.address,
                tagged_addresses=gateway.service.tagged_addresses,
                port=gateway.service.port,
                weights=gateway.service.weights,
                proxy=c.ConnectProxyConfig(service, f"{service}-instance-{at}"),
                connect=c.ServiceConnect(peer_meta=meta),
            ),
        )
        for at, gateway in enumerate(gateways)
    ]
