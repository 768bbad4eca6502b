"""Computes the trust anchors of a datacenter's proxies from its roots and the membership record.

These limits remain:

- An intermediate without a holder in its subject is replaced, but a copy of its key counts until the root is
  replaced.
- Without `verify_server_hostname`, the primary has to believe the requester of an intermediate.
- `remove -undo` admits the datacenter's earlier intermediate again, like its agents. Servers of Consul would
  not replace it for months.
- If all copies of the record have lost a full member, an invitation of its name as a branch does not exclude
  its intermediate. `federation remove` does.

See docs/design/envoy.md.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from copy import replace

from msgspec import UNSET, Struct

from proconsul.domain.federation import ended_grants, exclusions, removed_people
from proconsul.domain.federation.called_cutoffs import called_cutoffs
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import by_datacenter
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.pruning_round import PRUNING_ROUND, PruningRound
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import (
    FEDERATION_ANCHORS,
    SUSPECT_ROOTS,
    AnchorSet,
    Cutoffs,
    MeshAnchors,
    SuspectRoots,
    TrustAnchor,
)
from proconsul.pki.ca import holder_of
from proconsul.pki.certificates import facts_of
from proconsul.server.context import ServerContext
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult, Watch, WatchRegistry
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.connect.ca")

_ANCHORS = "anchors"
_HOUR_S = 3600
_INCARNATION_STEP = 1 << 16
"""It exceeds the revoked machines of a branch, so that a successor's cutoffs are higher."""


class AnchorSources(Struct, frozen=True):
    """Everything that the anchors of `datacenter` depend on."""

    datacenter: str
    record: Membership
    roots: ca.IndexedCARoots
    own: tuple[str, ...] = ()
    """The result of `own_certificates`."""
    suspects: SuspectRoots = SuspectRoots()
    copied: MeshAnchors | None = None
    """The primary's anchors, if this is a branch that has got them."""
    has_gateways: bool = False
    withdrawals: ended_grants.Withdrawals | None = None
    """Those of `record`, if they are cached."""


class AnchorView:
    """One server's anchors. Their index rises only when they change."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._version: object = None
        self._generation = 0
        self._index = 0
        self._anchors = MeshAnchors()
        self._withdrawals = ended_grants.WithdrawalCache()
        self._overflowed: set[str] = set()
        self._waiting = WatchRegistry()
        self._is_watching = False

    def blocking_query(self) -> QueryResult[MeshAnchors]:
        """Returns the anchors with a watch for only their changes. Records change with every enrolment."""
        index, anchors, watch = self.query()
        if not self._is_watching:
            self._is_watching = True
            watch.add(self._on_commit)
        return QueryResult(index, anchors, Watch(self._waiting, (_ANCHORS,)))

    def _on_commit(self) -> None:
        asyncio.get_running_loop().call_soon(self._recheck)

    def _recheck(self) -> None:
        """Evaluates a change of the state once for all blocking queries. They report an error themselves."""
        self._is_watching = False
        try:
            self.blocking_query()
        except ProconsulError:
            self._waiting.fire_all()

    def query(self) -> QueryResult[MeshAnchors]:
        """Returns the present anchors. The record's changes wake the watch once they are in Raft."""
        store = self._context.store
        roots = store.connect.roots_and_config()
        records = store.metadata.version()
        watch = roots.watch.merged(records.watch)
        index = max(roots.index, records.index)
        record = self._context.membership.refresh()
        hour = self._context.unix_ns() // 10**9 // _HOUR_S
        if self._version != (version := (watch.generation, index, record, hour)):
            anchors = anchors_of(self._sources(record, *roots.value, hour))
            if anchors != self._anchors or watch.generation != self._generation:
                self._index = max(index, self._index + 1)
                self._waiting.fire({_ANCHORS})
            if watch.generation != self._generation:
                self._waiting.fire_all()
            self._anchors = anchors
            self._generation = watch.generation
            self._version = version
        return QueryResult(max(self._index, 1), self._anchors, watch)

    def _sources(
        self,
        record: Membership,
        roots: list[ca.CARoot],
        config: ca.CAConfiguration | None,
        hour: int,
    ) -> AnchorSources:
        context = self._context
        metadata = context.store.metadata
        domain = f"{config.cluster_id}.consul" if config and config.cluster_id else ""
        leaves_s = (metadata.get(PRUNING_ROUND).value or PruningRound()).longest_leaf_s(config)
        # The further hour allows for the difference between clocks.
        expired_s = (hour - 1) * _HOUR_S - leaves_s
        withdrawals = self._withdrawals.get(record, context.datacenter, expired_s)
        for name in sorted(set(withdrawals.overflowed) - self._overflowed):
            log.warning(
                "proxies refuse all certificates of %s until some expire, because it has too many"
                " withdrawals; see docs/how-to/take-access-away.md", name,
            )  # fmt: skip
        self._overflowed = set(withdrawals.overflowed)
        return AnchorSources(
            datacenter=context.datacenter,
            record=record,
            roots=ca.IndexedCARoots(trust_domain=domain, roots=roots),
            own=own_certificates(context.store) if context.is_branch else (),
            suspects=metadata.get(SUSPECT_ROOTS).value or SuspectRoots(),
            copied=metadata.get(FEDERATION_ANCHORS).value if context.is_branch else None,
            has_gateways=context.config.federates_through_gateways,
            withdrawals=withdrawals,
        )


def anchors_of(sources: AnchorSources) -> MeshAnchors:
    """Returns the anchors. What a branch has published or revoked affects only its own set."""
    here = sources.datacenter
    record = sources.record
    roles = record.roles
    revoked = exclusions.revoked_machines(record)
    of_revoked = _latest_markers(record, ((row, exclusions.marker_of(row)) for row in revoked))
    withdrawals = sources.withdrawals or ended_grants.withdrawals_in(record, here)
    of_ended = _latest_markers(
        record,
        ((row.machine, row.marker) for row in ended_grants.ended_grants(record, withdrawals)),
        required=withdrawals.recent,
    )
    people = (
        (sources.copied.people or ()) if sources.copied else removed_people.latest_removed(record)
    )
    # A removed person may have had leaves from any datacenter, so every set excludes them.
    of_people = [marker for person in people for marker in person.excluded_markers]
    removed = _removed_holders(record, here)
    excluded = removed.union(map(roles.holder, _former_members(record) - {here}))

    def of_branch(name: str, certificates: Sequence[str]) -> AnchorSet:
        markers = of_revoked[name] + sorted(of_ended[name]) + of_people
        anchors = map(TrustAnchor, certificates)
        # A former primary publishes its earlier root, under which others have intermediates, too.
        holders = removed.union(roles.cutoffs or ()) - {roles.holder(name)}
        return AnchorSet(tuple(anchors), tuple(sorted(holders)), tuple(markers))

    others = sorted(roles.branches - {here})
    markers = of_revoked[""] + sorted(of_ended[""]) + of_people
    cut_off = {
        holder
        for holder, cuts in (roles.cutoffs or {}).items()
        if cuts and holder.rpartition(".")[0] != here
    }
    with_tunnels = (row for row in revoked if exclusions.may_have_tunnel(record, row))
    cut_machines = record.pruned.cut_machines + withdrawals.cut_datacenters
    to_branches = _branch_cutoffs(record, others, revoked, cut_machines) | {
        name: (roles.incarnation(name) + 1) * _INCARNATION_STEP
        for name in roles.removed - {here}
        if roles.is_branch(name)
    }
    found = replace(
        MeshAnchors.of_roots(sources.roots),
        federation=AnchorSet(
            tuple(sorted(set(_federation_anchors(sources, excluded)))),
            tuple(sorted(excluded)),
            tuple(markers),
        ),
        own=of_branch(here, sources.own) if sources.own else AnchorSet(),
        branches={name: of_branch(name, _published(record, name)) for name in others},
        cutoffs=Cutoffs(
            # A former primary can connect again until its roots are replaced, so it counts twice.
            datacenters=len(cut_off) + len(cut_off.intersection(sources.suspects.settled)),
            services=dict(
                exclusions.revoked_services(record, revoked)
                + exclusions.pruned_services(record, revoked)
                + withdrawals.cut_services
                + removed_people.service_cutoffs(record, here)
            ),
            branches=_branch_cutoffs(
                record, others, revoked, cut_machines + removed_people.branch_cutoffs(record, here)
            ),
            tunnels=_branch_cutoffs(record, others, with_tunnels, record.pruned.cut_tunnels),
            at_gateways=sources.has_gateways,
            identities=removed_people.identity_cutoffs(record, here) or UNSET,
            called=called_cutoffs(record, here, revoked, withdrawals, to_branches) or UNSET,
        ),
        people=people or UNSET,
        personal=record.personal if record.personal.changes else UNSET,
    )
    return _with_copy(found, sources.copied, here) if sources.copied else found


def copy_for_branch(known: Collection[str], anchors: MeshAnchors) -> MeshAnchors:
    """Returns the anchors with only the `known` branches, or with all if that is empty.

    An invitation does not change the result, because absent entries count as empty.
    """
    branches = {name: own for name, own in anchors.branches.items() if name in known or not known}
    counts = {name: count for name in branches if (count := anchors.cutoffs.branches.get(name))}
    all_named = anchors.cutoffs.identities or {}
    named = {name: all_named[name] for name in branches if name in all_named}
    unknown = anchors.branches.keys() - branches.keys()
    called = {key: row for key, row in (anchors.cutoffs.called or {}).items() if key not in unknown}
    return replace(
        anchors,
        branches={name: own for name, own in branches.items() if own.anchors},
        cutoffs=replace(
            anchors.cutoffs,
            branches=counts,
            tunnels=UNSET,
            identities=named or UNSET,
            called=called or UNSET,
        ),
    )


def _former_members(record: Membership) -> set[str]:
    """Returns the branches that may have had an intermediate of the federation.

    Excluding those that were founded as branches would change every proxy at each join. A datacenter that
    was invited in both roles during a split has no cutoff, but has unmarked or pruned machines.
    """
    roles = record.roles
    pruned = {(row.datacenter, row.incarnation) for row in record.tombstones.values()}
    return {
        name
        for name in roles.branches
        if roles.holder(name) in (roles.cutoffs or ())
        or (name, roles.incarnation(name)) in pruned
        or not all(row.branch for row in lookup(record.machines, by_datacenter, name))
    }


def _latest_markers(
    record: Membership,
    rows: Iterable[tuple[ListedMachine, str]],
    required: Sequence[tuple[ListedMachine, str]] = (),
) -> defaultdict[str, list[str]]:
    """Returns the markers by the branch of their machine, or "" for all full members.

    They are the `required` ones, and the last of the others that fit beside them.
    """

    def branch_of(machine: ListedMachine) -> str:
        return machine.datacenter if record.roles.was_branch(*machine.place[:2]) else ""

    found = defaultdict[str, list[str]](list)
    for machine, marker in (*rows, *required):
        found[branch_of(machine)].append(marker)
    needed = Counter(branch_of(machine) for machine, _ in required)
    for branch, markers in found.items():
        limit = exclusions.BRANCH_MARKERS_MAX if branch else exclusions.MARKERS_MAX
        del markers[: -max(limit, needed[branch])]
    return found


def _branch_cutoffs(
    record: Membership,
    branches: Sequence[str],
    revoked: Iterable[ListedMachine],
    further: Counter[tuple[str, int]],
) -> dict[str, int]:
    """Pruning leaves these counts as they are, so that it neither ends connections nor spares any."""
    counts = further + Counter(row.place[:2] for row in exclusions.cut_machines(record, revoked))
    incarnations = {name: record.roles.incarnation(name) for name in branches}
    return {
        name: number * _INCARNATION_STEP + min(counts[name, number], _INCARNATION_STEP - 1)
        for name, number in incarnations.items()
    }


def _with_copy(own: MeshAnchors, copied: MeshAnchors, here: str) -> MeshAnchors:
    """A branch has neither the federation's roots nor the whole record, so it relies on the primary."""
    holders = {*own.federation.excluded_holders, *copied.federation.excluded_holders}
    called = {key: row for key, row in (copied.cutoffs.called or {}).items() if key != here}
    called |= {key: row for key, row in (own.cutoffs.called or {}).items() if key == here}
    cutoffs = replace(
        copied.cutoffs,
        called=called or UNSET,
        datacenters=max(own.cutoffs.datacenters, copied.cutoffs.datacenters),
        services=dict(Counter(own.cutoffs.services) + Counter(copied.cutoffs.services)),
    )
    return replace(
        own,
        other_domains=copied.other_domains,
        federation=replace(copied.federation, excluded_holders=tuple(sorted(holders))),
        branches={name: copied.branches.get(name, AnchorSet()) for name in own.branches},
        cutoffs=cutoffs,
    )


def _published(record: Membership, branch: str) -> tuple[str, ...]:
    row = record.branch_roots.get(branch)
    return row.certificates if row and record.roles.admits(branch, row.incarnation) else ()


def _removed_holders(record: Membership, here: str) -> set[str]:
    """Returns the removed incarnations, except for those whose leaves members may have."""
    roles = record.roles
    holders = exclusions.removed_holders(roles)
    if record.machines:
        return holders - {roles.holder(here)}
    # Without the managed CA, `remove -undo` admits the same agents, and Consul keeps its intermediate.
    others = roles.removed - {here}
    return {holder for holder in holders if holder.rpartition(".")[0] in others}


def _federation_anchors(sources: AnchorSources, excluded: Collection[str]) -> Iterator[TrustAnchor]:
    suspects = sources.suspects
    roots = sources.roots.roots or []
    for root in roots:
        pem = f"{root.root_cert.strip()}\n"
        if root.active or root.id not in suspects.signers:
            yield TrustAnchor(pem)
            continue
        if not suspects.is_key_exposed[root.id]:
            yield TrustAnchor(pem, signs_only_leaves=True)
        yield from signers_under(root, roots)
        for holder, signers in suspects.signers[root.id].items():
            if holder not in excluded:
                yield from (row for row in signers if holder_of(row.certificate) not in excluded)


def signers_under(root: ca.CARoot, roots: Sequence[ca.CARoot]) -> list[TrustAnchor]:
    """Returns the certificates with which the datacenter that has `roots` signs, or last signed, under one.

    Raises `CertificateError`.
    """
    wanted = {row.signing_key_id for row in roots if row.active or row is root} - {""}
    pems = (*(root.intermediate_certs or ()), root.root_cert)
    by_key = {facts_of(pem).subject_key_id: f"{pem.strip()}\n" for pem in pems}
    return [
        TrustAnchor(by_key[key], signs_only_leaves=True) for key in sorted(wanted & set(by_key))
    ]


def own_certificates(store: Store) -> tuple[str, ...]:
    """Returns a branch's root and its earlier signers, the latest first.

    They include its last intermediate as a full member, but not the federation's root above that.
    """
    roots = store.connect.roots().value
    keys = (key for key in store.connect.signing_states() if not key.is_delegated)
    pems = [f"{key.root_cert.strip()}\n" for key in keys if key.root_in(roots)]
    for root in sorted(roots, key=lambda row: (not row.active, -row.rotated_out_ns)):
        pems += (signer.certificate for signer in signers_under(root, roots))
    return tuple(dict.fromkeys(pems))
