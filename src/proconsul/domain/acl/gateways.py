"""Decides who may register a mesh gateway or a server. Agents and servers apply the same rules.

A mesh gateway gets a share of all calls into its datacenter, whatever its name is. Permission to write an
application's service must therefore not be enough. Ingress and terminating gateways need no such rule: they
get calls only through a config entry with their name, which needs `mesh = "write"`.
"""

from typing import Protocol

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import CONSUL_SERVICE, MESH_GATEWAY, SIDECAR_SUFFIX, NodeService
from proconsul.domain.errors import MeshWriteDeniedError, PermissionDeniedError
from proconsul.util.gocase import go_lower


class GatewayPermissions(Protocol):
    """The part of an `Authorizer` that the rule needs. `migrate check` asks Consul for it instead."""

    def mesh_write(self) -> bool: ...
    def service_write(self, name: str, /) -> bool: ...
    def agent_read(self, node: str, /) -> bool: ...
    def reads_whole_catalog(self) -> bool: ...


def needs_existing_gateway(
    service: NodeService, node: str, authorizer: GatewayPermissions, *, has_managed_ca: bool
) -> bool:
    """Returns True if the token may register `service` only if a mesh gateway has its name already.

    That exception keeps the gateways of a migrated catalog working. The caller checks `service:write`.
    """
    if service.kind != MESH_GATEWAY or authorizer.mesh_write():
        return False
    if has_managed_ca:  # `setup` has made this cluster, and not one of Consul's guides
        return service.service != MESH_GATEWAY
    # Guides from before the rule `mesh` use the names mesh-gateway, gateway and gateway-primary.
    name = service.service.removesuffix(SIDECAR_SUFFIX)
    if name.startswith(MESH_GATEWAY):
        return False
    if name.partition("-")[0] != "gateway" or not authorizer.reads_whole_catalog():
        return True
    # An application may be named gateway, too. Its service identity covers a sidecar, but no agent.
    return authorizer.service_write(name + SIDECAR_SUFFIX) and not authorizer.agent_read(node)


def require_gateway_certificate(authorizer: Authorizer, *, has_managed_ca: bool) -> None:
    """Raises `PermissionDeniedError` unless the token may get the certificate of the mesh gateways.

    Its holder can pose as any service of a cluster peer. Consul demands `mesh:write`, which also runs
    programs in all proxies. In a cluster of `setup`, the permission to register a gateway is enough.
    """
    if not (has_managed_ca and authorizer.on_own_node().service_write(MESH_GATEWAY)):
        authorizer.require("mesh:write")


def announces_server(service: NodeService) -> bool:
    """Returns True for the row by which gateways find a server. With a managed CA it needs `node:write`."""
    return CONSUL_SERVICE in (go_lower(service.service), go_lower(service.id))


def gateway_denied(name: str) -> PermissionDeniedError:
    """Returns the error for a token that may not register the first mesh gateway with this name."""
    return MeshWriteDeniedError(
        f'to register {name} as a mesh gateway. Add mesh = "write" to the '
        f"token's policy, or name the service {MESH_GATEWAY}"
    )
