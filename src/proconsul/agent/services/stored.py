"""What the files of registrations contain, in Consul's format (`persistedService` in agent/agent.go)."""

from typing import Any

import msgspec

from proconsul.domain.base import wire_name
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.catalog.types import HealthCheck, NodeService
from proconsul.domain.fields import Tag, untagged
from proconsul.domain.requirements import guarded_needs, guarded_requirements

# Where a definition came from: HTTP, or the agent's configuration.
REMOTE = "remote"
LOCAL = "local"


class StoredService(msgspec.Struct, frozen=True, rename=wire_name):
    """A service without its checks, which have files of their own."""

    service: NodeService
    token: str = ""
    source: str = LOCAL
    locally_registered_as_sidecar: bool = False
    guard: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The capabilities without which a build would drop a field."""


class StoredHealth(msgspec.Struct, frozen=True, rename=wire_name):
    """The part of a check that a restart needs."""

    check_id: str
    node: str = ""
    name: str = ""
    status: str = ""
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: list[str] | None = None
    type: str = ""


class StoredCheck(msgspec.Struct, frozen=True, rename=wire_name):
    """A check, and how it runs. Checks of maintenance have no `chk_type`, since nothing runs them."""

    check: StoredHealth
    chk_type: CheckType | None = None
    token: str = ""
    source: str = LOCAL
    guard: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class StoredReport(msgspec.Struct, frozen=True, rename=wire_name):
    """The last report of a TTL check. `expires` is in seconds since the epoch."""

    check_id: str
    output: str = ""
    status: str = ""
    expires: int = 0


class StoredDefaults(msgspec.Struct, frozen=True, rename=wire_name):
    """The last central defaults of a proxy. Consul does not read these files."""

    service_id: str
    name: str
    """The service whose config entries they come from."""
    response: bytes
    """The servers' response, encoded as for RPC."""


def service_file(service: NodeService, token: str) -> Any:
    """The file of a service that was registered over HTTP."""
    return _to_json(
        StoredService(
            service=service,
            token=token,
            source=REMOTE,
            locally_registered_as_sidecar=service.locally_registered_as_sidecar,
            guard=_guard(service),
        )
    )


def check_file(check: HealthCheck, how: CheckType | None, token: str, source: str) -> Any:
    """The file of a check. `how` is None for maintenance, which nothing runs."""
    fields = {name: getattr(check, name) for name in StoredHealth.__struct_fields__}
    return _to_json(
        StoredCheck(
            check=StoredHealth(**fields),
            chk_type=how,
            token=token,
            source=source,
            guard=_guard(how),
        )
    )


def _guard(definition: object) -> tuple[str, ...] | msgspec.UnsetType:
    return tuple(guarded_needs(guarded_requirements(definition)).names) or msgspec.UNSET


def _to_json(value: Any) -> Any:
    """Converts structs to maps without the fields for which Consul 1.8 would refuse the whole file."""
    if isinstance(value, list):
        return [_to_json(item) for item in value]
    if not isinstance(value, msgspec.Struct):
        return value
    return {
        field.encode_name: _to_json(item)
        for field in untagged(type(value), Tag.NO_JSON)
        if (item := getattr(value, field.name)) is not msgspec.UNSET
        and not (field.is_later and item == field.default)
    }
