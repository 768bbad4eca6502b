"""The roles of a federation's datacenters: which is the primary, which are branches, and which were removed.

Any datacenter can be cut off or restored, and two have no majority, so roles cannot be agreed by consensus
. Every datacenter has a copy instead. `Roles.merged` is commutative, associative and idempotent, so
the copies converge in whatever order they meet (a state-based CRDT; Shapiro et al., 2011). No merge with an
older copy undoes a removal or a confinement.

A name can be used again after a removal. Each use is an *incarnation*, and machines and invitations belong to
one incarnation. One counter in `removals`, which only grows, says both:

    count    state                  incarnation    `admits` the machines of
    0        a member               0              incarnation 0
    1        removed                0              none
    2        admitted again         1              incarnation 1
    3        removed again          1              none

A *branch* is a datacenter that is managed but not trusted, and to *confine* a datacenter makes it one
. That lasts for its whole incarnation. A removed branch therefore still satisfies `is_branch`,
although it is not in `branches`. After it is admitted again, it is a full member unless it is confined anew.
"""

from bisect import bisect_left
from copy import replace
from functools import cached_property
from itertools import dropwhile, filterfalse
from typing import Annotated

from msgspec import UNSET, Struct, UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.branch_names import BranchName, latest_names
from proconsul.domain.federation.reachability import Reachability
from proconsul.domain.federation.topology import RelaysResponse, Topology
from proconsul.domain.system_metadata import Record
from proconsul.util.gocase import go_lower

HISTORY_MAX = 64


def holder_name(datacenter: str, incarnation: int) -> str:
    """Returns the name of one incarnation of a datacenter in the mesh's certificates."""
    return f"{datacenter}.{incarnation}"


class Promotion(Struct, frozen=True, order=True):
    """One change of the primary. The greater of two wins: the higher epoch, and then the later one."""

    epoch: int = 0
    at_ns: int = 0
    primary: str = ""
    previous: str = ""
    forced: bool = False
    index: int = 0
    """If forced: the new primary's Raft index at that time."""
    replicated: tuple[tuple[str, int], ...] = ()
    """If forced: the previous primary's index up to which each kind had been copied, where it was known."""
    removals: int = 0
    """The new primary's count in `Roles.removals` at that time."""


class Roles(Struct, frozen=True, dict=True):
    """One copy of the roles. The default is a federation that is as its configuration files describe it."""

    history: tuple[Promotion, ...] = ()
    """The promotions that led to the current primary, the newest first."""
    primaries: tuple[str, ...] = ()
    """All datacenters that are or were the primary, sorted."""
    removals: dict[str, int] = field(default_factory=dict)
    """How often each datacenter was removed or admitted again. It is removed while the count is odd."""
    relaying: Annotated[Topology | UnsetType, Capability.RELAYS] = UNSET
    """Unset until an operator names a relay, so that stored roles keep their encoding. Read `topology`."""
    confined: Annotated[dict[str, int] | UnsetType, Capability.BRANCHES] = UNSET
    """The last incarnation of each datacenter that was confined. Read `branches` or `is_branch`."""
    cutoffs: Annotated[dict[str, bool] | UnsetType, Capability.BRANCHES] = UNSET
    """Holders that are no longer full members, each with True if its open connections are ended."""
    branch_names: Annotated[tuple[BranchName, ...] | UnsetType, Capability.BRANCHES] = UNSET
    """The service names that were granted to branches, sorted. Read `granted_names` or `may_serve`."""
    reachabilities: Annotated[dict[str, Reachability] | UnsetType, Capability.REACHABILITY] = UNSET
    """The last declaration about each datacenter that has one. Read `reachability`."""

    def reachability(self, datacenter: str) -> Reachability:
        """Returns the declaration about a datacenter's present incarnation, or the default."""
        row = (self.reachabilities or {}).get(datacenter)
        if row and self.admits(datacenter, row.incarnation):
            return row
        return Reachability(self.incarnation(datacenter))

    def with_reachability(
        self, datacenter: str, now_s: int, *, outbound_only: bool, often_offline: bool
    ) -> Roles:
        """Returns the roles after a declaration about a datacenter."""
        old = self.reachability(datacenter)
        new = replace(old, outbound_only=outbound_only, often_offline=often_offline)
        if new == old:
            return self
        new = replace(new, version=max(old.version + 1, now_s))
        return self.merged(Roles(reachabilities={datacenter: new}))

    @cached_property
    def outbound_only(self) -> frozenset[str]:
        """The datacenters that are reached only through their tunnels."""
        names = self.reachabilities or ()
        return frozenset(name for name in names if self.reachability(name).outbound_only)

    @cached_property
    def often_offline(self) -> frozenset[str]:
        """The datacenters whose absence is no fault."""
        names = self.reachabilities or ()
        return frozenset(name for name in names if self.reachability(name).often_offline)

    @cached_property
    def branches(self) -> frozenset[str]:
        """The branches that were not removed."""
        return frozenset(filter(self.is_branch, self.confined or ())) - self.removed

    def is_branch(self, datacenter: str) -> bool:
        """Returns True if the present incarnation of a datacenter is confined, even if it is removed."""
        return bool(self.confined) and self.was_branch(datacenter, self.incarnation(datacenter))

    def was_branch(self, datacenter: str, incarnation: int) -> bool:
        """Returns True if this incarnation of a datacenter, or a later one, was confined."""
        return (self.confined or {}).get(datacenter, -1) >= incarnation

    def is_other_branch(self, datacenter: str, *, here: str) -> bool:
        """Returns True for a branch other than `here`. Nothing that comes from it is trusted."""
        return datacenter != here and self.is_branch(datacenter)

    def separates(self, first: str, second: str) -> bool:
        """Returns True for two datacenters that share no gossip, because one of them is a branch."""
        return first != second and (self.is_branch(first) or self.is_branch(second))

    def are_branches(self, first: str, second: str) -> bool:
        """Returns True for two different branches. They contact each other only for calls."""
        return first != second and self.is_branch(first) and self.is_branch(second)

    def distant_from(self, datacenter: str, primary: str) -> frozenset[str]:
        """Returns the datacenters that this one does not monitor (docs/design/gossip.md).

        For a spoke, these are the other spokes. The primary counts as no spoke here, and the result for a
        datacenter that is not a spoke is empty.
        """
        spokes = self.branches.union(self.topology.spokes) - {primary}
        return spokes - {datacenter} if datacenter in spokes else frozenset()

    def with_branch(self, datacenter: str) -> Roles:
        """Returns the roles after the present incarnation of a datacenter was confined."""
        return self.merged(Roles(confined={datacenter: self.incarnation(datacenter)}))

    @property
    def granted_names(self) -> dict[str, list[str]]:
        """The granted service names by branch. A branch without any is left out."""
        names: dict[str, list[str]] = {}
        for row in self.branch_names or ():
            if row.changes % 2 and self.admits(row.datacenter, row.incarnation):
                names.setdefault(row.datacenter, []).append(row.service)
        return names

    def may_serve(self, datacenter: str, service: str) -> bool:
        """Returns True if calls and DNS queries for a service may fail over to a datacenter.

        A full member may serve every name, and a branch only those that are granted to it.
        """
        return not self.is_branch(datacenter) or self.name_changes(datacenter, service) % 2 == 1

    def name_changes(self, branch: str, service: str) -> int:
        """Returns how often a name was granted to a branch or withdrawn, since it was last admitted."""
        rows = self.branch_names or ()
        wanted = BranchName(branch, self.incarnation(branch), go_lower(service), 0)
        at = bisect_left(rows, wanted)
        is_found = at < len(rows) and replace(rows[at], changes=0) == wanted
        return rows[at].changes if is_found and self.admits(branch, wanted.incarnation) else 0

    def with_branch_name(self, branch: str, service: str, *, granted: bool) -> Roles:
        """Returns the roles after a name in lower case was granted to a branch, or withdrawn."""
        changes = self.name_changes(branch, service)
        row = BranchName(
            branch, self.incarnation(branch), service, changes + (changes % 2 != granted)
        )
        return self.merged(Roles(branch_names=(row,)))

    @cached_property
    def topology(self) -> Topology:
        """The relays and spokes in force.

        Branches and outbound-only datacenters are spokes, whatever a concurrent change has declared.
        """
        declared = self.relaying.without(self.removed) if self.relaying else Topology()
        if not (forced := self.branches | self.outbound_only):
            return declared
        relays = (name for name in declared.relays if name not in forced)
        return declared.changed(relays, forced.union(declared.spokes))

    def describe_relays(self, refusal: str = "") -> RelaysResponse:
        """Returns what `federation relays` and `federation site` show."""
        topology = self.topology
        return RelaysResponse(
            relays=topology.relays,
            spokes=topology.spokes,
            refusal=refusal,
            outbound_only=tuple(sorted(self.outbound_only)),
            often_offline=tuple(sorted(self.often_offline)),
            branches=tuple(sorted(self.branches)),
        )

    @property
    def latest(self) -> Promotion:
        """The promotion in force. Its epoch is 0 if there never was one."""
        return self.history[0] if self.history else Promotion()

    @cached_property
    def removed(self) -> frozenset[str]:
        return frozenset(name for name, count in self.removals.items() if count % 2)

    def incarnation(self, datacenter: str) -> int:
        """Returns how often a datacenter's name was admitted again after a removal."""
        return self.removals.get(datacenter, 0) // 2

    def holder(self, datacenter: str) -> str:
        """Returns the `holder_name` of a datacenter's present incarnation."""
        return holder_name(datacenter, self.incarnation(datacenter))

    def with_cutoff(self, datacenter: str, *, cuts: bool = True) -> Roles:
        """Records that a full member was removed or confined. With `cuts`, proxies close connections."""
        return self.merged(Roles(cutoffs={self.holder(datacenter): cuts}))

    def admits(self, datacenter: str, incarnation: int) -> bool:
        """Returns True if this is the present incarnation of a datacenter, and was not removed."""
        return self.removals.get(datacenter, 0) == 2 * incarnation

    def primary(self, configured: str) -> str:
        """Returns the primary for a server whose setting `primary_datacenter` is `configured`.

        Files are not rewritten by a promotion, so they may name a former primary. Any other name was set by
        hand, and is obeyed. The first matching row decides:

            `configured` names                     a promotion is in force    result
            a former primary or a branch           yes                        the primary of that promotion
            a branch                               no                         see below
            any other datacenter                   either                     `configured`

        In the second row, the only promotion was void, because its datacenter was confined. The result is the
        first name in `primaries` that is not a branch, or `configured` if there is none.
        """
        if self.history and (configured in self.primaries or self.is_branch(configured)):
            return self.latest.primary
        if self.is_branch(configured):  # The first promotion was that of a branch.
            return next(filterfalse(self.is_branch, self.primaries), configured)
        return configured

    def issuers(self, primary: str) -> set[str]:
        """Returns the datacenters whose signatures admit machines.

        These are `primary` and the former primaries, without branches. A former primary stops counting when
        it is removed, and does not count again when its name returns.
        """
        terms = [(row.primary, row.removals) for row in self.history]
        terms += [(name, 0) for name in self.primaries if self.history]
        names = {primary} | {name for name, count in terms if self.removals.get(name, 0) == count}
        return set(filterfalse(self.is_branch, names))

    def promoted(self, promotion: Promotion) -> Roles:
        """Returns the roles after a promotion."""
        promotion = replace(promotion, removals=self.removals.get(promotion.primary, 0))
        history = (promotion, *self.history)[:HISTORY_MAX]
        return self.merged(Roles(history, (promotion.primary, promotion.previous)))

    def with_removal(self, datacenter: str, *, removed: bool) -> Roles:
        """Returns the roles after a datacenter was removed, or admitted again."""
        if removed == (datacenter in self.removed):
            return self
        count = self.removals.get(datacenter, 0) + 1
        removals = dict(sorted({**self.removals, datacenter: count}.items()))
        names = tuple(row for row in self.branch_names or () if row.datacenter != datacenter)
        changed = replace(self, removals=removals, branch_names=names or UNSET)
        return changed.with_topology(self.topology.without([datacenter]))

    def with_topology(self, topology: Topology) -> Roles:
        """Returns the roles with the result of `topology.changed`.

        Branches are spokes anyway. They are not stored, so that a new one changes no other's view.
        """
        stored = self.relaying or Topology()
        spokes = tuple(name for name in topology.spokes if name not in self.branches)
        if (topology.relays, spokes) == (stored.relays, stored.spokes):
            return self
        return replace(self, relaying=replace(topology, spokes=spokes))

    def merged(self, other: Roles) -> Roles:
        """Returns the roles that follow from both copies.

            part                        the merge keeps
            promotions                  the history whose latest has the higher epoch, or else the later time
            former primaries            all of both copies
            removals, confinements      the higher number for each datacenter
            topology                    the later version
            reachability                that of the later incarnation, or else the later version
            cutoffs                     all of both copies, and True if they disagree
            names of branches           the higher count for each name, unless that incarnation was removed

        If a datacenter was promoted on one side of a split and confined on the other, its promotion is
        dropped from the head of the history. That is the only case in which the epoch goes back.
        """
        confined = dict(sorted([*(self.confined or {}).items(), *(other.confined or {}).items()]))
        removals = dict(sorted([*self.removals.items(), *other.removals.items()]))
        declared = [*(self.reachabilities or {}).items(), *(other.reachabilities or {}).items()]
        names = latest_names(
            row
            for row in (*(self.branch_names or ()), *(other.branch_names or ()))
            if removals.get(row.datacenter, 0) <= 2 * row.incarnation
        )

        def is_of_branch(row: Promotion) -> bool:
            return row.primary in confined and confined[row.primary] >= row.removals // 2

        return Roles(
            max(tuple(dropwhile(is_of_branch, copy.history)) for copy in (self, other)),
            tuple(sorted({*self.primaries, *other.primaries})),
            removals,
            max(self.relaying, other.relaying)
            if self.relaying and other.relaying
            else self.relaying or other.relaying,
            confined or UNSET,
            dict(sorted([*(self.cutoffs or {}).items(), *(other.cutoffs or {}).items()])) or UNSET,
            branch_names=names or UNSET,
            reachabilities=dict(sorted(declared)) or UNSET,
        )

    def is_void(self, promotion: Promotion) -> bool:
        """Returns True for a promotion that an earlier incarnation has made, and that we have never accepted.

        A removed datacenter may go on by itself, and promote itself. While it is removed, callers ignore all
        that it says. Once its name is admitted again, this rule keeps that promotion from taking over the
        federation. It is therefore False while the name is removed, and for a promotion in our `history`.
        """
        count = self.removals.get(promotion.primary, 0)
        return count % 2 == 0 and promotion.removals < count and promotion not in self.history

    def is_lossless_since(self, known: Promotion) -> bool:
        """Returns True if only planned promotions lead from `known` to the present primary.

        `known` is the last promotion that a datacenter has followed, or the default for none. The result is
        False if a later one was forced, or if `known` is not in our history, as after it has lost a race. The
        datacenter may then have data that the present primary lacks.
        """
        later = [promotion for promotion in self.history if promotion.epoch > known.epoch]
        is_ancestor = known in self.history if known.epoch else len(later) == self.latest.epoch
        return is_ancestor and not any(promotion.forced for promotion in later)


ROLES = Record("roles", Roles)
