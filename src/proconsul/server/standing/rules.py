"""What follows for a server from the reports of the others (ADR 54). These functions do no I/O.

`own` is this server's report, and `others` are those that it got just before.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import (
    COPIED,
    EMPTY,
    INTACT,
    ListedServer,
    Position,
    ServerReport,
)

_FIRST_ENTRY = (1, 1)
"""A log that ends here was bootstrapped, and has never had a leader."""


class Proof(NamedTuple):
    """An upper bound of all that a server can have promised before it lost its state."""

    term: int
    position: Position


class Unproven(NamedTuple):
    """The voters whose reports are missing, and the server with the most advanced log so far."""

    awaited: tuple[ListedServer, ...]
    best: ServerReport


def lineage_of(report: ServerReport) -> Lineage:
    """Returns the server's lineage, or the empty one."""
    return report.lineage or Lineage()


def learned_lineage(own: ServerReport, others: Sequence[ServerReport]) -> Lineage:
    """Returns this server's lineage, completed by those of the servers that list it."""
    lineage = lineage_of(own)
    for other in others:
        if other.lineage is None or all(row.id != own.id for row in other.servers):
            continue
        if lineage.matches(other.lineage):
            lineage = lineage.merged(other.lineage)
        elif lineage == Lineage() and own.last_term > other.lineage.first_term:
            lineage = other.lineage  # It has followed that generation with an older build.
    return lineage


def lineage_to_join(own: ServerReport, others: Sequence[ServerReport]) -> Lineage:
    """Returns the lineage for a server without a log: the latest of the cluster that lists it."""
    known = [row for row in others if row.lineage and row.last_index]
    listing = [row for row in known if own.place_in(row.servers)]
    if not listing:
        return Lineage()
    lineage = lineage_of(max(listing, key=lambda row: (bool(row.leader), row.position)))
    for row in known:
        if lineage_of(row).supersedes(lineage):
            lineage = lineage_of(row)
    return lineage


def successor(
    own: ServerReport, others: Sequence[ServerReport], *, has_managed_ca: bool
) -> ServerReport | None:
    """Returns a server of a later generation of this cluster that has had a leader, if there is one.

    Without cluster IDs, a shared server or the managed CA must show that the cluster is the same.
    """
    ours, ids = lineage_of(own), {row.id for row in own.servers}
    for other in others:
        theirs = lineage_of(other)
        is_related = has_managed_ca or (ours.cluster and theirs.cluster) or other.id in ids
        if is_related and theirs.supersedes(ours) and other.last_term > theirs.first_term:
            return other
    return None


def usurper(own: ServerReport, others: Sequence[ServerReport]) -> ServerReport | None:
    """Returns a server of an unrelated cluster that works, and has this server or too many of its voters."""
    foreign = [row for row in others if lineage_of(row).is_unrelated(lineage_of(own))]
    blocks_quorum = _intersects_quorums(foreign, own.servers)
    for other in foreign:
        if other.leader and (blocks_quorum or any(row.id == own.id for row in other.servers)):
            return other
    return None


def knows_later_servers(other: ServerReport, own: ServerReport) -> bool:
    """Returns True if `other` has a committed configuration that this server lacks, and no smaller one.

    A server that leads or commits without it has formed a second quorum from an old copy of its disk.
    """
    ours = lineage_of(own)
    return (
        bool(ours.cluster or ours.history)
        and ours.to_tag() == lineage_of(other).to_tag()
        and 0 < own.servers_index < other.committed_servers_index
        and len(_voters(other.servers)) >= len(_voters(own.servers))
    )


def may_name_cluster(own: ServerReport, others: Sequence[ServerReport]) -> bool:
    """Returns True on a leader if no server has or can choose a cluster ID, and all can keep one."""
    agreeing = {
        row.id
        for row in (own, *others)
        if row.lineage and not row.lineage.cluster and row.term == own.term
    }
    return own.leads and all(row.id in agreeing for row in own.servers)


def best_candidate(own: ServerReport, others: Sequence[ServerReport]) -> Position:
    """Returns the most advanced position among the other voters of this lineage."""
    voters = (row for row in others if row.place_in(row.servers) in _voters(row.servers))
    known = (row for row in voters if row.lineage and row.shares_history(own))
    return max((row.position for row in known if row.disk == INTACT), default=(0, 0))


def prove(own: ServerReport, others: Sequence[ServerReport]) -> Proof | Unproven | None:
    """Bounds the past of a server that is not `INTACT`. Returns None if no cluster lists it.

    Each of its earlier votes and acknowledgements mattered only in a quorum. Intact servers that intersect
    every quorum, with their leader, therefore know of them all (Liskov and Cowling, "Viewstamped Replication
    Revisited", section 4.3).
    """
    peers = [row for row in others if row.shares_history(own) and row.id != own.id]
    best = max((own, *peers), key=lambda row: (row.position, bool(row.lineage), row.leads))
    if own.place_in(best.servers) is None:
        return None
    blank = (row for row in others if not row.last_index)
    responding = {row.place_in(best.servers): row for row in (*blank, *peers, own)}
    voters = _voters(best.servers)
    silent = tuple(row for row in voters if row not in responding)
    if not silent and best.position <= _FIRST_ENTRY:
        return Proof(0, (0, 0))
    nobody_knows_more = (
        own.disk == COPIED and not silent and all(responding[row].disk != EMPTY for row in voters)
    )
    if nobody_knows_more or _are_witnesses(peers, best):
        return Proof(max(row.term for row in (own, *peers)), best.position)
    return Unproven(silent, best)


def _are_witnesses(peers: Sequence[ServerReport], best: ServerReport) -> bool:
    intact = [row for row in peers if row.disk == INTACT]
    if best.leader and not any(row.leads for row in peers):
        return False
    if best.lineage is None and best.leader:
        return True  # It does not say who votes, so its leader has to be believed.
    configurations = filter(None, (best.servers, best.committed_servers))
    return all(_intersects_quorums(intact, servers) for servers in configurations)


def _intersects_quorums(reports: Iterable[ServerReport], servers: tuple[ListedServer, ...]) -> bool:
    voters = _voters(servers)
    remaining = set(voters) - {row.place_in(servers) for row in reports}
    return bool(voters) and 2 * len(remaining) <= len(voters)


def _voters(servers: Iterable[ListedServer]) -> list[ListedServer]:
    return [row for row in servers if row.is_voter]
