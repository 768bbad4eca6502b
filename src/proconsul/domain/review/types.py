"""The request and the response of the review of a write. Consul has nothing like it."""

from collections.abc import Iterable

from msgspec import Raw

from proconsul.domain.base import NIL, GoStruct, bytes_of, is_nil, raw_bytes
from proconsul.domain.mesh.config_entries.kinds import (
    DATACENTER_GROUP,
    DEVICES,
    SERVICE_FAILOVER,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
    WILDCARD,
    ConfigEntry,
)
from proconsul.domain.mesh.config_entries.shared_keys import SHARED_KEYS
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction, TransactionChange
from proconsul.domain.mesh.intentions.types import IntentionRequest
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.domain.options import QueryOptions
from proconsul.util.gocase import go_lower
from proconsul.util.listing import some_names

OPENS = "opens"
CLOSES = "closes"
CHANGES = "changes"
OVERRIDES = "overrides"
STILL_ALLOWED = "still-allowed"
UNMATCHED = "unmatched"
GROUP = "group"
BRANCHES = "branches"
PROTOCOL = "protocol"
INHERITED_PROTOCOL = "inherited-protocol"


class ReviewRequest(QueryOptions, frozen=True):
    """The changes of one or more writes. Those of entries come first, and count as one transaction."""

    datacenter: str = ""
    raw_entries: Raw = NIL
    """The result of `packed_changes`."""
    intentions: tuple[IntentionRequest, ...] = ()
    is_preview: bool = False
    """True if reading all entries may stand in for the permissions of the write."""

    def entry_changes(self) -> tuple[TransactionChange, ...]:
        """Returns the changes of entries. Raises `WireError`."""
        if is_nil(self.raw_entries):
            return ()
        return EntryTransaction.from_wire(bytes_of(self.raw_entries)).changes


def packed_changes(changes: Iterable[TransactionChange]) -> Raw:
    """Encodes changes of entries as a transaction does."""
    return raw_bytes(EntryTransaction(changes=tuple(changes)).to_wire())


class Remark(GoStruct, frozen=True):
    """One thing that the writer should know."""

    kind: str = ""
    """`opens`, `closes`, `changes`, `overrides`, `still-allowed`, `unmatched`, `group`, `branches`,
    `protocol` or `inherited-protocol`."""
    text: str = ""
    is_warning: bool = False
    """True if the write may not do what its writer means."""


class Review(GoStruct, frozen=True):
    """What the servers say about a write that has not happened."""

    refusal: str = ""
    """Why the write should not be made, or "". A refusal has no remarks."""
    is_enforced: bool = False
    """True if the write itself fails. Names that only match nothing are accepted, as in Consul."""
    remarks: tuple[Remark, ...] = ()


def unknown_sites_warning(entry: ConfigEntry, known: Iterable[str]) -> str | None:
    """Warns if an entry names an unknown datacenter. It is no mistake if that joins later."""
    effects = {
        SERVICE_INTENTIONS: "An intention that names it has no effect",
        DATACENTER_GROUP: "It adds nothing to the group",
        DEVICES: "Nobody serves its devices",
        SERVICE_RESOLVER: "No call goes there",
        SERVICE_FAILOVER: "No call goes there",
        SHARED_KEYS: "It gets no keys",
    }
    named = set(map(go_lower, entry.named_datacenters())) if entry.KIND in effects else set()
    if unknown := sorted(named.difference(known, (ALL_BRANCHES, WILDCARD, ""))):
        return (
            f"No datacenter {some_names(unknown)} is known. {effects[entry.KIND]} until it joins."
        )
    return None
