"""Decides who may register a mesh gateway. Agents and servers apply the same rule.

A mesh gateway gets a share of all calls into its datacenter, whatever its name is. Permission to write an
application's service must therefore not be enough. Ingress and terminating gateways need no such rule: they
get calls only through a config entry with their name, which needs `mesh = "write"`.
"""

from __future__ import annotations

from typing import Protocol

from proconsul.domain.catalog.types import MESH_GATEWAY, NodeService
from proconsul.domain.errors import MeshWriteDeniedError, PermissionDeniedError

_SIDECAR = "-sidecar-proxy"


class GatewayPermissions(Protocol):
    """The part of an `Authorizer` that the rule needs. `migrate check` asks Consul for it instead."""

    def mesh_write(self) -> bool: ...
    def service_write(self, name: str, /) -> bool: ...
    def agent_read(self, node: str, /) -> bool: ...
    def reads_whole_catalog(self) -> bool: ...


def needs_existing_gateway(service: NodeService, node: str, authorizer: GatewayPermissions) -> bool:
    """Returns True if the token may register `service` only if a mesh gateway has its name already.

    That exception keeps the gateways of a migrated catalog working. The caller checks `service:write`.
    """
    if service.kind != MESH_GATEWAY or authorizer.mesh_write():
        return False
    # Guides from before the rule `mesh` use the names mesh-gateway, gateway and gateway-primary.
    name = service.service.removesuffix(_SIDECAR)
    if name.startswith(MESH_GATEWAY):
        return False
    if name.partition("-")[0] != "gateway" or not authorizer.reads_whole_catalog():
        return True
    # An application may be named gateway, too. Its service identity covers a sidecar, but no agent.
    return authorizer.service_write(name + _SIDECAR) and not authorizer.agent_read(node)


def gateway_denied(name: str) -> PermissionDeniedError:
    """Returns the error for a token that may not register the first mesh gateway with this name."""
    return MeshWriteDeniedError(
        f'to register {name} as a mesh gateway. Add mesh = "write" to the '
        f"token's policy, or name the service {MESH_GATEWAY}"
    )
