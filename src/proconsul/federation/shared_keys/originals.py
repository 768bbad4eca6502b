"""Serves the primary's shared keys to the other datacenters, and reports those that lag.

A `shared-keys` config entry names a prefix of the key-value store, and the datacenters that get a read-only
copy. The primary's keys are the *originals*. Each datacenter asks for changes with a blocking query, and
sends the digests of its copies along. So the primary polls nobody, and keeps all state in the leader's
memory.

A datacenter ends its copy of a prefix that a response lacks, and deletes the keys that a served prefix lacks.
The primary therefore serves only keys that it has completely, and marks any other prefix as *suspended*,
which leaves all copies as they are:

    the primary has                                        result
    all keys of the prefix, within the limits              the keys are served
    the entry, but was promoted without a complete copy    suspended, and reported as `KEYS_SUSPENDED`
    more than 100,000 keys or 64 MiB under the prefix      suspended, and reported as `KEYS_TOO_LARGE`

A datacenter *lags* once it has lacked a change for 10 s. If the keys change at 100 s and again at 105 s, a
site that fetches nothing lags from 110 s on. A site that this leader has never seen with a copy counts from
the time at which the leader began to serve the prefix. Nobody lags behind a suspended prefix.

See docs/design/replication.md.
"""

import asyncio
from collections.abc import Callable, Iterator
from copy import replace
from hashlib import sha256

from msgspec import Struct, field

from proconsul.domain.base import encode
from proconsul.domain.diagnosis.causes import replication
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.errors import DomainError, NoLeaderError
from proconsul.domain.federation.sync import (
    HASH_BYTES,
    ChangesRequest,
    ChangesResponse,
    KnownRows,
    TreeChanges,
)
from proconsul.domain.kv import sharing as s
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.sync.feed import Feed, Offer, OfferedTree
from proconsul.federation.sync.history import RowHistory
from proconsul.federation.sync.tree import StoredTree, empty_tree
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.kv.shares import present_term
from proconsul.state.sorted_rows import SortedRows
from proconsul.state.watch import Watch
from proconsul.util.goquote import go_quote
from proconsul.util.listing import some_names
from proconsul.util.steps import Steps

RESPONSE_BYTES = 256 << 10
"""The approximate size of one response. A larger difference takes several."""
LAG_S = 10.0
"""A datacenter lags if it has lacked a change for this long."""


class _Share(Struct):
    """The state of one `shared-keys` entry. Its prefix is suspended exactly if it has a `problem`."""

    entry: SharedKeysConfigEntry
    record: s.SharedPrefix
    """What a datacenter stores with a copy of the present keys."""
    began_s: float
    """Since when this leader has served the prefix, on the loop's clock."""
    history: RowHistory = field(default_factory=lambda: RowHistory(empty_tree(SortedRows())))
    problem: Finding | None = None
    behind_since_s: dict[str, float | None] = field(default_factory=dict)
    """By datacenter: since when it has lacked a change, or None. It has no row before its first copy."""
    sent: dict[str, tuple[str, float]] = field(default_factory=dict)
    """By datacenter: the digest in its last response, and the time of that."""

    def includes(self, site: str, *, is_branch: bool) -> bool:
        """Returns True if a datacenter gets the keys."""
        return self.entry.reaches(site, self.record, is_branch=is_branch)

    def note_sent(self, site: str, digest: str) -> None:
        """Notes which version was sent to a site, and the time of the first response with it."""
        if site not in self.sent or self.sent[site][0] != digest:
            self.sent[site] = digest, asyncio.get_running_loop().time()

    def note_stored(self, site: str, stored: str) -> None:
        """Updates the time since which a site is behind, given the digest of the copy that it has stored.

            the stored copy is                 the site is behind since
            equal to the present keys          it is not behind
            the version that was sent last     the first response with that version
            any other                          the same time as before, or now if it was not behind

        Under constant writes, a site never has the present keys. The second row keeps it from lagging as long
        as it goes on completing copies.
        """
        sent, sent_s = self.sent.get(site, (None, 0.0))
        if stored == self.history.tree.digest:
            self.behind_since_s[site] = None
        elif stored == sent:  # Under constant writes, it never has the latest keys.
            self.behind_since_s[site] = sent_s
        elif self.behind_since_s.get(site, 0.0) is None:
            self.behind_since_s[site] = asyncio.get_running_loop().time()


class Originals:
    """The shared prefixes of the primary's leader.

    `datacenters()` returns the names of all known datacenters, and `log_index()` the last applied Raft index.
    """

    def __init__(
        self,
        context: ServerContext,
        datacenters: Callable[[], set[str]],
        log_index: Callable[[], int],
    ) -> None:
        self._context = context
        self._datacenters = datacenters
        self._log_index = log_index
        self._shares: dict[str, _Share] = {}
        """By prefix. All of them are from one read snapshot."""
        self._watch: Watch | None = None
        """Fires once `_shares` is outdated."""
        self._index = 0
        self._refreshing = asyncio.Lock()
        self._feed = Feed(context, RESPONSE_BYTES)

    async def follow(self) -> None:
        """Wakes the waiting datacenters after each change, until it is cancelled."""
        try:
            while True:
                await next_change((await self._refresh(),))
        finally:
            self._shares = {}
            self._watch = None
            self._feed.reset()

    async def changes(self, request: ChangesRequest, call: Call) -> ChangesResponse:
        """Handles `KVS.SharedChanges`, and returns the changes of all prefixes that the caller gets.

        A full member needs `acl:write`. A branch needs no token, and is identified by its certificate,
        whatever site its request names. ACLs deny the whole call and never filter it, because the caller
        concludes that a missing prefix is no longer shared.
        """
        context = self._context
        if not call.branch:
            call.authorizer.require("acl:write")
        if request.require_consistent:
            await context.consistent_read()
        site = call.branch or request.site
        known = {row.prefix: row for row in (request.known or ())[: 2 * s.SHARES_MAX]}

        async def present() -> Offer:
            await self._refresh()
            shares = list(self._shares_of(site, known, is_branch=bool(call.branch)))
            for share in shares:
                share.note_stored(site, known.get(share.entry.prefix, KnownRows()).stored)
            return Offer(_tag(shares), self._index, [_offered(share, site) for share in shares])

        response = await self._feed.respond(site, request, present)
        for changes in response.shares or ():
            if share := self._shares.get(changes.share.prefix):
                share.note_sent(site, changes.share.version.digest)
        return response

    def _shares_of(
        self, site: str, known: dict[str, KnownRows], *, is_branch: bool
    ) -> Iterator[_Share]:
        """Yields the prefixes that a site gets, given the copies that it has reported as `known`.

        A full member that has had the originals of a suspended prefix also gets that prefix, even if the
        entry omits it. It thereby keeps its copy, so promoting it again resumes the sharing.
        """
        for prefix, share in self._shares.items():
            is_kept = share.problem and prefix in known and known[prefix].was_original
            if share.includes(site, is_branch=is_branch) or (is_kept and not is_branch):
                yield share

    async def _refresh(self) -> Watch:
        """Brings `_shares` up to date. Raises `ProconsulError` unless this server may serve them."""
        context = self._context
        async with self._refreshing:
            self._require_leader()
            if self._watch is None or self._watch.has_fired():
                index = max(self._log_index(), context.store.last_index(), 1)
                watch, loaded = await run_steps(self._load(index), internal=True)
                self._require_leader()
                self._publish(loaded)
                self._watch = watch
                self._index = index
            return self._watch

    def _require_leader(self) -> None:
        context = self._context
        if not context.config.identity.is_primary:
            raise DomainError(f"{context.datacenter} is not the primary, so it shares no keys")
        if not context.is_leader:
            raise NoLeaderError

    def _load(self, index: int) -> Steps[tuple[Watch, list[tuple[_Share, StoredTree]]]]:
        """Builds the state of all prefixes for `_publish`, and returns it with a watch for the next change.

        It reads the store only in its first step, so all prefixes are from the same read snapshot.
        """
        context = self._context
        store = context.store
        _, entries, watch = store.config_entries.all_of_type(SharedKeysConfigEntry)
        _, records, records_watch = store.kv.shared_prefixes()
        parts = [store.kv.part(entry.prefix) for entry in entries]
        version = replace(present_term(context), generation=context.recovered_ms, index=index)
        now_s = asyncio.get_running_loop().time()
        loaded = []
        for entry, (_, rows, _) in zip(entries, parts, strict=True):
            record = records.get(entry.prefix)
            if record and not (record.is_original and record.version.term == version.term):
                raise DomainError(f"{context.datacenter} is just taking the shared keys over")
            share = self._shares.get(entry.prefix) or _Share(entry, s.SharedPrefix(), now_s)
            is_small = len(rows) <= s.KEYS_MAX
            tree = share.history.tree
            if record and is_small:
                tree = yield from tree.updated(rows)
            if record and is_small and tree.size <= s.BYTES_MAX:
                problem = None
                record = replace(
                    record, is_original=False, version=replace(version, digest=tree.digest)
                )
            else:
                problem = _too_large(entry) if record else _incomplete(entry, context.datacenter)
                record = s.SharedPrefix(entry.prefix)
            loaded.append((replace(share, entry=entry, record=record, problem=problem), tree))
        return watch.merged(records_watch, *(part.watch for part in parts)), loaded

    def _publish(self, loaded: list[tuple[_Share, StoredTree]]) -> None:
        now_s = asyncio.get_running_loop().time()
        for share, tree in loaded:
            if tree.digest != share.history.tree.digest:
                share.behind_since_s = {
                    site: at or now_s for site, at in share.behind_since_s.items()
                }
            share.history.advance(tree)
        self._shares = {share.entry.prefix: share for share, _ in loaded}
        self._feed.wake()

    def findings(self) -> Iterator[Finding]:
        """Yields one finding for each suspended prefix, and one for each datacenter that lags."""
        known = self._datacenters() if self._shares else set()
        prefixes: dict[str, list[str]] = {}
        for prefix, share in self._shares.items():
            if share.problem:
                yield share.problem
                continue
            for site in self._lagging(share, known):
                prefixes.setdefault(site, []).append(go_quote(prefix))
        for site, lacked in sorted(prefixes.items()):
            place = site if site in known else f"{site} (no such datacenter has joined)"
            yield replication.KEYS_LAG.found(
                f"the shared keys under {some_names(lacked)} are not known to be up to date in {place}",
                datacenter=site if site in known else "",
            )

    def _lagging(self, share: _Share, known: set[str]) -> Iterator[str]:
        """Yields the datacenters that should get a prefix, and have lacked a change for `LAG_S`.

        A name in the entry counts even if no such datacenter is `known`, which reveals a typo. The exception
        is a branch or a spoke that was invited and has not joined yet.
        """
        entry = share.entry
        roles = self._context.membership.roles
        invited = {*roles.branches, *roles.topology.spokes} - roles.removed - known
        now_s = asyncio.get_running_loop().time()
        sites = {name for name in known if share.includes(name, is_branch=roles.is_branch(name))}
        for site in sites.union(entry.datacenters or ()) - {
            WILDCARD,
            self._context.datacenter,
            *invited,
        }:
            since_s = share.behind_since_s.get(site, share.began_s)
            if since_s is not None and now_s - since_s >= LAG_S:
                yield site


def _tag(shares: list[_Share]) -> str:
    """Returns a digest of what a datacenter acts on. It omits the index, which unrelated writes raise."""
    parts = [
        (row.record.prefix, row.record.id, row.record.version.term, row.record.version.digest)
        for row in shares
    ]
    switches = [(row.entry.overwrite_local_keys, row.record.former_primaries) for row in shares]
    return sha256(encode((parts, switches))).hexdigest()[: 2 * HASH_BYTES]


def _offered(share: _Share, site: str) -> OfferedTree:
    """Returns a prefix as one site gets it, and says whether the site may overwrite its local keys.

    The entry's `OverwriteLocalKeys` does not apply to a suspended prefix, nor to a site that gets the keys
    only as a former primary.
    """
    # The writer of an entry has not asked to replace the keys of a datacenter that it omits.
    overwrites = share.entry.overwrite_local_keys and site not in (
        share.record.former_primaries or ()
    )
    is_suspended = share.problem is not None
    header = TreeChanges(share.record, is_suspended, overwrites and not is_suspended)
    return OfferedTree(header, share.history.tree, share.history)


def _incomplete(entry: SharedKeysConfigEntry, primary: str) -> Finding:
    return replication.KEYS_SUSPENDED.found(
        f"sharing the keys under {go_quote(entry.prefix)} is suspended, because {primary} became the"
        " primary without a complete copy of them. All copies stay as they are",
        values={"name": entry.name},
    )


def _too_large(entry: SharedKeysConfigEntry) -> Finding:
    return replication.KEYS_TOO_LARGE.found(
        f"sharing the keys under {go_quote(entry.prefix)} is suspended, because they exceed"
        f" {s.KEYS_MAX} keys or {s.BYTES_MAX >> 20} MiB. All copies stay as they are"
    )
