"""Decides from the others' reports whether a server may vote. These functions do no I/O.

`own` is this server's report, and `others` are those that it got just before.

Besides the cases in the table of docs/design/consensus.md, a server follows these rules:

- It sets its data aside if its recovery has had no leader, and needs servers that follow a leader of an
  earlier generation whose log is not behind.
- It refuses a `peers.json` if a listed server has a quorum without that file.
- Within 30 s of its start, if a responding voter has a longer log, it votes only for such a log.
- It never adds the servers of an unrelated cluster.
- Entries that only nonvoters have do not count for a proof. A read replica proves its own past, but is no
  witness for others.
- A copy has a proof once all voters respond with a log, including one whose removal has not reached a quorum.

The rules have these limits:

- A proof may be too low if all responding servers have missed a change of the voters. For example, one of two
  servers is cut off while a third is added. If the other is then emptied, and reaches only the first, the two
  elect a leader without the later writes.
- If a reverted disk has formed a quorum without the later writes, the servers that have those set their data
  aside when they return. They do not if their snapshot covers all that they know to be committed, or if the
  leader sends its own.
- Without a recovery in between, only the sizes of two quorums say which is the current one.
- `peers.json` in a directory that was set aside begins a still later generation, which wins.
- While a server of Consul is in Raft, the cluster gets no ID. Our servers still wait for a proof, but they
  believe such a leader. A generation's first term keeps single old disks from winning, but not an old quorum.
- Reports are as trustworthy as Raft's own connections.

See docs/design/consensus.md.
"""

from collections.abc import Collection, Iterable, Sequence
from copy import replace
from typing import NamedTuple

from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import (
    COPIED,
    EMPTY,
    INTACT,
    ListedServer,
    Position,
    StandingReport,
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
    best: StandingReport


def lineage_of(report: StandingReport) -> Lineage:
    """Returns the server's lineage, or the empty one."""
    return report.lineage or Lineage()


def has_had_leader(report: StandingReport) -> bool:
    """Returns True if the server's log has an entry of its present generation."""
    return report.last_term > lineage_of(report).first_term


def learned_lineage(own: StandingReport, others: Sequence[StandingReport]) -> Lineage:
    """Returns this server's lineage, completed by those of the servers that list it."""
    lineage = lineage_of(own)
    listing = [other for other in others if any(row.id == own.id for row in other.servers)]
    if lineage.history and not has_had_leader(own):
        # The servers of one `peers.json` have read different times from their clocks.
        together = (row for row in (own, *listing) if lineage_of(row).history == lineage.history)
        first = max(together, key=lambda row: (has_had_leader(row), lineage_of(row).generation))
        lineage = replace(lineage, generation=lineage_of(first).generation)
    for theirs in map(lineage_of, listing):
        if lineage.matches(theirs):
            lineage = replace(lineage, cluster=lineage.cluster or theirs.cluster)
        elif lineage == Lineage() and own.last_term > theirs.first_term:
            lineage = theirs  # It has followed that generation with an older build.
    return lineage


def lineage_to_join(own: StandingReport, others: Sequence[StandingReport]) -> Lineage:
    """Returns the lineage for a server without a log: the latest of the cluster that lists it."""
    known = [row for row in others if row.lineage and row.last_index]
    listing = [row for row in known if own.place_in(row.servers)]
    if not listing:
        return Lineage()
    lineage = lineage_of(max(listing, key=lambda row: (bool(row.leader), row.position)))
    for row in known:
        if has_had_leader(row) and lineage_of(row).supersedes(lineage):
            lineage = lineage_of(row)
    return lineage


def successor(
    own: StandingReport, others: Sequence[StandingReport], *, has_managed_ca: bool
) -> StandingReport | None:
    """Returns a server of a later generation of this cluster that has had a leader, if there is one.

    Without cluster IDs, a shared server or the managed CA must show that the cluster is the same.
    """
    ours = lineage_of(own)
    ids = {row.id for row in own.servers}
    for other in others:
        theirs = lineage_of(other)
        is_related = has_managed_ca or (ours.cluster and theirs.cluster) or other.id in ids
        if is_related and theirs.supersedes(ours) and has_had_leader(other):
            return other
    return None


def partner_with_quorum(
    own: StandingReport, others: Sequence[StandingReport], partners: Collection[str]
) -> StandingReport | None:
    """Returns a server that shows a `peers.json` to be needless. `partners` are its other voters' IDs.

    That server has not applied the file, and has a quorum if this one does not apply it either.
    """
    if any(lineage_of(row).supersedes(lineage_of(own)) for row in others):
        return None
    # Consul does not show whether it has applied the file.
    peers = [row for row in others if row.lineage and row.shares_history(own)]
    fit = {row.id for row in (own, *peers) if row.disk == INTACT and not row.is_quarantined}
    for other in peers:
        voters = {row.id for row in _voters(other.servers)}
        if other.id in partners and 2 * len(voters & fit) > len(voters):
            return other
    return None


def leader_despite_recovery(
    own: StandingReport, others: Sequence[StandingReport]
) -> StandingReport | None:
    """Returns the leader of an earlier generation, if this server's recovery cannot succeed beside it.

    The new generation has never had a leader, and each of its quorums needs a follower of that one. That
    leader's log is not behind ours, so nothing committed is given up.
    """
    ours = lineage_of(own)
    known = [row for row in (own, *others) if row.lineage]
    if any(has_had_leader(row) for row in known if lineage_of(row).history == ours.history):
        return None
    earlier = [row for row in known if ours.supersedes(lineage_of(row))]
    for leader in earlier:
        followers = (row for row in earlier if row.leader == leader.address)
        is_current = leader.leads and leader.position >= own.position
        if is_current and _intersects_quorums(followers, own.servers):
            return leader
    return None


def usurper(own: StandingReport, others: Sequence[StandingReport]) -> StandingReport | None:
    """Returns a server of an unrelated cluster that works, and has this server or most of its voters."""
    foreign = [row for row in others if lineage_of(row).is_unrelated(lineage_of(own))]
    voters = {row.id for row in _voters(own.servers)}
    has_majority = 2 * len(voters & {row.id for row in foreign}) > len(voters)
    for other in foreign:
        if other.leader and (has_majority or any(row.id == own.id for row in other.servers)):
            return other
    return None


def knows_later_servers(other: StandingReport, own: StandingReport) -> bool:
    """Returns True if `other` has a committed configuration that this server lacks.

    A server that leads or commits without it is in a second quorum, so one quorum runs on old disks.
    """
    ours = lineage_of(own)
    return (
        bool(ours.cluster or ours.history)
        and ours.to_tag() == lineage_of(other).to_tag()
        and 0 < own.servers_index < other.committed_servers_index
    )


def outweighs(other: StandingReport, own: StandingReport) -> bool:
    """Returns True if the quorum of `other` has more voters than ours, or as many and more entries."""
    theirs = len(_voters(other.servers)), other.last_index
    ours = len(_voters(own.servers)), own.last_index
    return theirs > ours


def is_ahead(other: StandingReport, own: StandingReport) -> bool:
    """Returns True if the log of the leader `own` could overwrite committed entries of `other`."""
    follows_rival = (
        other.leader and other.shares_history(own) and other.commit_index > own.last_index
    )
    return (
        bool(follows_rival)
        or other.is_recovering
        or lineage_of(other).supersedes(lineage_of(own))
        or (knows_later_servers(other, own) and outweighs(other, own))
    )


def may_name_cluster(own: StandingReport, others: Sequence[StandingReport]) -> bool:
    """Returns True on a leader if no server has or can choose a cluster ID, and all can keep one."""
    agreeing = {
        row.id
        for row in (own, *others)
        if row.lineage and not row.lineage.cluster and row.term == own.term
    }
    return own.leads and all(row.id in agreeing for row in own.servers)


def best_candidate(own: StandingReport, others: Sequence[StandingReport]) -> Position:
    """Returns the most advanced position among the other voters of this lineage."""
    voters = (row for row in others if row.place_in(row.servers) in _voters(row.servers))
    known = (row for row in voters if row.lineage and row.shares_history(own))
    return max((row.position for row in known if row.disk == INTACT), default=(0, 0))


def prove(own: StandingReport, others: Sequence[StandingReport]) -> Proof | Unproven | None:
    """Bounds the past of a server that is not `INTACT`. Returns None if no cluster lists it.

    Each of its earlier votes and acknowledgements mattered only in a quorum. Intact servers that intersect
    every quorum, with their leader, therefore know of them all (Liskov and Cowling, "Viewstamped Replication
    Revisited", section 4.3).
    """
    peers = [row for row in others if row.shares_history(own) and row.id != own.id]
    best = max((own, *peers), key=lambda row: (row.position, bool(row.lineage), row.leads))
    listed = (*_leaving_voters((own, *peers), best), *best.servers)
    if own.place_in(listed) is None:
        return None
    blank = (row for row in others if not row.last_index)
    responding = {row.place_in(listed): row for row in (*blank, *peers, own)}
    voters = _voters(listed)
    silent = tuple(row for row in voters if row not in responding)
    term = max(row.term for row in (own, *peers))
    if not silent and best.position <= _FIRST_ENTRY:
        has_held_election = term > _FIRST_ENTRY[0]
        return Proof(term if has_held_election else 0, (0, 0))
    nobody_knows_more = (
        own.disk == COPIED and not silent and all(responding[row].disk != EMPTY for row in voters)
    )
    if _are_witnesses(peers, best):
        # An entry that only nonvoters have is not committed, and no candidate may ever have it.
        electable = tuple(_voters((*best.servers, *best.committed_servers)))
        candidates = (row for row in peers if row.leads or row.place_in(electable))
        return Proof(term, max(row.position for row in (own, *candidates)))
    return Proof(term, best.position) if nobody_knows_more else Unproven(silent, best)


def awaited_log(
    own: StandingReport, others: Sequence[StandingReport], proof: Proof
) -> Unproven | None:
    """Returns the silent voters if no responding server has a log for which this one may vote."""
    peers = [own, *(row for row in others if row.shares_history(own))]
    best = max(peers, key=lambda row: row.position)
    if best.position >= proof.position:
        return None
    responding = {row.place_in(best.servers) for row in peers}
    return Unproven(tuple(row for row in _voters(best.servers) if row not in responding), best)


def _leaving_voters(reports: Iterable[StandingReport], best: StandingReport) -> list[ListedServer]:
    """Returns the voters that the last change removes, unless a quorum has it. They may have gone on."""
    change = best.servers_index, best.servers
    voters = {row.id for row in _voters(best.servers)}
    informed = {row.id for row in reports if (row.servers_index, row.servers) == change}
    if 2 * len(informed & voters) > len(voters):
        return []
    return [row for row in _voters(best.committed_servers) if row.id not in voters]


def _are_witnesses(peers: Sequence[StandingReport], best: StandingReport) -> bool:
    intact = [row for row in peers if row.disk == INTACT]
    if best.leader and not any(row.leads for row in peers):
        return False
    if best.lineage is None and best.leader:
        return True  # It does not say who votes, so its leader has to be trusted.
    configurations = filter(None, (best.servers, best.committed_servers))
    return all(_intersects_quorums(intact, servers) for servers in configurations)


def _intersects_quorums(
    reports: Iterable[StandingReport], servers: tuple[ListedServer, ...]
) -> bool:
    voters = _voters(servers)
    remaining = set(voters) - {row.place_in(servers) for row in reports}
    return bool(voters) and 2 * len(remaining) <= len(voters)


def _voters(servers: Iterable[ListedServer]) -> list[ListedServer]:
    return [row for row in servers if row.is_voter]
