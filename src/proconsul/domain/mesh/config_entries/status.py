"""The references and statuses of gateways and routes (`agent/structs/config_entry_status.go`)."""

from __future__ import annotations

from msgspec import Raw

from proconsul.domain.base import NIL, GoStruct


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
    raw_last_transition_time: Raw = NIL


class EntryStatus(GoStruct, frozen=True, gc=False):
    """What the leader of this datacenter has concluded about an entry. Users cannot write it."""

    conditions: list[StatusCondition] | None = None
