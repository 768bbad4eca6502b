"""The references and statuses of gateways and routes (`agent/structs/config_entry_status.go`)."""

from copy import replace
from typing import Annotated, Self, override

from msgspec import Raw, structs

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import NIL, GoStruct
from proconsul.domain.codec.json_view import optional_time
from proconsul.domain.fields import Tag, ToJson
from proconsul.domain.mesh.config_entries.entry import ConfigEntry


class ResourceReference(GoStruct, frozen=True, gc=False):
    """Names another entry. `section_name` is a listener of a gateway, and "" means all of them."""

    kind: str = ""
    name: str = ""
    section_name: str = ""


class StatusCondition(GoStruct, frozen=True, gc=False):
    """One statement about an entry, or about its relation to `resource`. `status` is "True" or "False"."""

    type: str = ""
    status: str = ""
    reason: str = ""
    message: str = ""
    resource: ResourceReference | None = None
    raw_last_transition_time: Annotated[Raw, ToJson(optional_time)] = NIL


class EntryStatus(GoStruct, frozen=True, gc=False):
    """What the leader of this datacenter has concluded about an entry. Users cannot write it."""

    conditions: list[StatusCondition] | None = None


class EdgeEntry(ConfigEntry, frozen=True, gc=False):
    """An entry for API gateways. It is no part of a discovery chain, and needs the permissions for `mesh`."""

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_read()

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()


class ControlledEntry(EdgeEntry, frozen=True, gc=False, kw_only=True):
    """An entry with a status. Only `upsert-with-status-cas` changes that, and replication ignores it."""

    status: Annotated[EntryStatus, Tag.KEEP_EMPTY] = EntryStatus()

    @override
    def with_status_of(self, other: ConfigEntry | None, /) -> Self:
        status = other.status if isinstance(other, ControlledEntry) else EntryStatus()
        return structs.replace(self, status=status)

    @override
    def normalize(self) -> Self:
        return super().normalize().with_status_of(None)


def with_default_kind(
    references: list[ResourceReference] | None, kind: str
) -> list[ResourceReference] | None:
    """Returns the references, with `kind` in those that have none."""
    return references and [replace(row, kind=row.kind or kind) for row in references]
