"""Decides which entries about changes are routine, so that readers can hide them. There is no I/O here.

An entry is routine only if it gives nobody new access, and takes none away. An operation that this
module does not know is never routine.
"""

from collections.abc import Iterable, Iterator

from proconsul.domain.diagnosis import changes as c
from proconsul.rpc import methods as m
from proconsul.server.writes.change_queue import PendingChange

_ACTIONS_OF_SERVERS = c.COMMIT, m.AGENT_CA_SIGN_INTERMEDIATE.name
_UPKEEP = frozenset({"add-signer", "join", "prune", "set-branch-roots"})
"""These changes of the membership follow from an enrolment or a revocation, which has its own entry."""
RENEWAL_NS = 3600 * 10**9
"""A person's certificate lasts no longer, so a later one begins a new session."""


def is_upkeep(change: PendingChange) -> bool:
    """Returns True if the servers have only kept their certificates and the membership record up to date."""
    return (
        change.action in _ACTIONS_OF_SERVERS
        and change.error is None
        and all(row["op"] in _UPKEEP for row in change.membership)
    )


def is_repeated_enrolment(change: c.RecordedChange) -> bool:
    """Returns True if the machine's key was listed already. `setup` may ask at several addresses at once."""
    is_enrolment = change.action == m.INVITATION_REDEEM.name and change.outcome == "success"
    return is_enrolment and not change.difference


def with_routine(changes: Iterable[c.RecordedChange]) -> Iterator[tuple[c.RecordedChange, bool]]:
    """Yields each entry, and whether it is routine. They must be sorted by time.

    A certificate is routine if it renews one among `changes`, for the same token and identity. The first
    one is not, because it is the only trace of a client that does not report its calls.
    """
    signed_ns: dict[tuple[str, str], int] = {}
    for row in changes:
        is_renewal = False
        if row.action == m.CONNECT_CA_SIGN.name and row.outcome == "success":
            key = row.author.accessor_id, row.name
            is_renewal = key in signed_ns and row.at_ns - signed_ns[key] <= RENEWAL_NS
            signed_ns[key] = row.at_ns
        yield row, row.is_upkeep or is_renewal or is_repeated_enrolment(row)
