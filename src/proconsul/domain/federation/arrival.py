"""The request and the report that say which datacenters have a change. Consul does not have them."""

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.options import QueryOptions

MEMBERSHIP = "membership"
REMOVED_PEOPLE = "removed-people"
ROW_KINDS = RowKind.ENTRIES, RowKind.INTENTIONS, RowKind.POLICIES, RowKind.ROLES, RowKind.TOKENS
KINDS = (*ROW_KINDS, MEMBERSHIP, REMOVED_PEOPLE)
"""What a request may ask about: a kind of replicated rows, the membership record, or people's removals."""


class ArrivalRequest(QueryOptions, frozen=True):
    """Asks where the present state of `kind` is. It waits like a blocking query, whatever its index is."""

    datacenter: str = ""
    kind: str = ""
    awaits_all: bool = False
    """True if it also waits for the `stalled` datacenters."""


class PendingSite(GoStruct, frozen=True):
    """A datacenter that has not confirmed a change. Its strings are empty without `operator:read`."""

    datacenter: str = ""
    reason: str = ""
    """What was observed, in a few words. It is empty if the datacenter is merely behind."""
    unknown: bool = False
    """True if it does not report its position, so that it may have the change."""
    stalled: bool = False
    """True if it is known to be away, or cannot store the change. A short wait does not help then."""
    final: bool = False
    """True if it cannot confirm the change until it is upgraded or its settings change."""


class ArrivalReport(GoStruct, frozen=True):
    """The servers of all datacenters other than the `pending` ones have the change."""

    sites: int = 0
    """The number of all datacenters, including the one that reports."""
    pending: tuple[PendingSite, ...] = ()
    """Sorted by name, with the often offline datacenters last."""
    history: str = ""
    """Changes with each promotion, recovery and restore of the primary, which may lose earlier writes.

    Only the leader that has made a restore knows of it, so this changes again when that one steps down.
    """
