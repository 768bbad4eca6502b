"""Names the permission that a token lacks for a config entry. The entries themselves decide on access."""

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import WRITE, PolicyRules
from proconsul.domain.errors import MissingPermissionError, PermissionDeniedError
from proconsul.domain.mesh.config_entries.kinds import (
    BOUND_API_GATEWAY,
    DATACENTER_GROUP,
    DEVICES,
    SERVICE_INTENTIONS,
    SHARED_KEYS,
    ConfigEntry,
    SharedKeysConfigEntry,
)

_MESH_ONLY = Authorizer(PolicyRules(mesh=WRITE), default_allow=False)


def read_denied(entry: ConfigEntry) -> MissingPermissionError:
    """Returns the error for a requested entry whose `can_read` is False."""
    if entry.KIND in (SHARED_KEYS, DATACENTER_GROUP, DEVICES):
        return MissingPermissionError("operator:read")
    if entry.can_read(_MESH_ONLY):
        return MissingPermissionError("mesh:read")
    return MissingPermissionError(f"{_resource(entry)}:read", entry.name)


def write_denied(entry: ConfigEntry, authorizer: Authorizer) -> PermissionDeniedError:
    """Returns the error for a submitted entry whose `can_write` is False."""
    if entry.KIND == BOUND_API_GATEWAY:
        return PermissionDeniedError(
            "only writeable by controller: change the api-gateway or its routes"
        )
    if isinstance(entry, SharedKeysConfigEntry):
        if authorizer.operator_write():
            return MissingPermissionError("key:write", entry.prefix)
        return MissingPermissionError("operator:write")
    if entry.KIND == DATACENTER_GROUP:
        return MissingPermissionError("operator:write")
    if entry.KIND == DEVICES:
        return MissingPermissionError("acl:write")
    if entry.can_write(_MESH_ONLY):
        return MissingPermissionError("mesh:write")
    unreadable = [name for name in entry.related_services() if not authorizer.service_read(name)]
    if unreadable and authorizer.service_write(entry.name):
        return MissingPermissionError("service:read", min(unreadable))
    return MissingPermissionError(f"{_resource(entry)}:write", entry.name)


def _resource(entry: ConfigEntry) -> str:
    return "intention" if entry.KIND == SERVICE_INTENTIONS else "service"
