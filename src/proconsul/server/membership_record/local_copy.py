"""One server's copy of the membership record. `federation.membership` exchanges it."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from proconsul.cluster import membership_file
from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.branch_rows import implied_cutoffs, superseded_signers
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_changes import MembershipChange, changes, may_revoke
from proconsul.domain.federation.membership_rows import Revocation
from proconsul.domain.federation.pruning import exposed_signers, server_revocations
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.federation.unrelated_branches import without_unknown_branches
from proconsul.net.stream import PeerInfo
from proconsul.rpc.blocking import next_change
from proconsul.runtime.wakeup import Signal
from proconsul.server.membership_record.stored_rows import StoredMembership
from proconsul.server.membership_record.validation import well_formed

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.federation")

RECHECK_S = 600.0
RETRY_S = 5.0


class MembershipTracker:
    """Merges the server's file, its Raft state and the copies of other servers. It never goes back.

    It also keeps `identity.primary_datacenter` current.
    """

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._identity = context.config.identity
        self.configured_primary = self._identity.primary_datacenter
        self.current = Membership()
        """It is replaced and never changed, so that other threads may read it."""
        self.changed = Signal()
        """Fires when `current` changes."""
        self.on_change: Callable[[Membership, Membership], None] = lambda _old, _new: None
        """Is called before anything else can act on a change."""
        self.on_promotion: Callable[[], None] = lambda: None
        self.audit: Callable[[MembershipChange, str], None] = lambda _change, _sender: None
        """Is called with each change of membership, and with the `sender` of `learn`."""
        self.logged_changes = 0
        """Counts the changes that this server has first seen in its own log."""
        self.received_changes = 0
        """Counts the changes that other servers have sent."""
        self._stored = StoredMembership(context)
        self._committing = asyncio.Lock()
        self._ledger = TokenLedger(self.current, self._identity.datacenter)
        self._site_tables: list[dict[str, Any]] = []

    @property
    def roles(self) -> Roles:
        return self.current.roles

    @property
    def policy(self) -> TrustPolicy:
        """The settings that go with `current`."""
        return TrustPolicy(
            datacenter=self._identity.datacenter,
            primary_datacenter=self._identity.primary_datacenter,
            domain=self._identity.domain.rstrip("."),
            has_managed_ca=self._context.config.agent_ca.enabled,
        )

    @property
    def ledger(self) -> TokenLedger:
        """The tokens of machines in `current`."""
        if self._ledger.record is not self.current:
            self._ledger = TokenLedger(self.current, self._identity.datacenter)
        return self._ledger

    @property
    def is_overridden(self) -> bool:
        """True if `primary_datacenter` was edited after the last promotion."""
        return self.roles.latest.primary not in ("", self._identity.primary_datacenter)

    def branch_of(self, peer: PeerInfo) -> str:
        """Returns the branch of an admitted peer; "" for a full member and for this datacenter."""
        record = self.current
        if not record.roles.confined:
            return ""
        return PeerAdmission(record, self._identity).branch_of(peer)

    def forget_removed_in(self, *tables: dict[str, Any]) -> None:
        """Deletes removed datacenters from these dictionaries whenever the record changes.

        The keys are the names of datacenters or of holders. The dictionaries are kept for ever.
        """
        self._site_tables += tables

    def _forget_removed(self) -> None:
        removed = self.roles.removed
        for table in self._site_tables if removed else ():
            for key in [key for key in table if key.partition(".")[0] in removed]:
                del table[key]

    def refresh(self) -> Membership:
        """Returns the record, including all that this server has applied from its log."""
        if rows := self._stored.read_changes():
            self.learn(Membership.decode(rows))
        return self.current

    def learn_from(self, sender: str, updates: Membership) -> None:
        """Merges the well-formed updates. The caller has checked that this datacenter may report them."""
        now_ns = self._context.unix_ns()
        if updates.endorsements and self._context.is_branch:
            updates = without_unknown_branches(self.current, updates, self._identity.datacenter)
        self.learn(well_formed(self.current, self.policy, sender, updates, now_ns=now_ns), sender)

    def learn(self, other: Membership, sender: str = "", *, is_news: bool = True) -> None:
        """Merges a copy, which must have been committed in some datacenter.

        `sender` is the datacenter that has sent it, or "" for our own log. Changes are logged if `is_news`.
        """
        before = self.current
        merged = self.current.merged(other)
        if merged == before:
            return
        if merged.roles.removals != before.roles.removals:
            merged = merged.merged(superseded_signers(before, merged.roles))
        is_branch = merged.roles.is_branch(self._identity.datacenter)
        if merged.roles.confined != before.roles.confined and not is_branch:
            merged = merged.merged(implied_cutoffs(before, merged.roles))
        if len(merged.tombstones) > len(before.tombstones):
            merged = merged.merged(self._implied_by_pruning(before, merged, sender))
        self.current = merged
        if sender:
            self.received_changes += 1
        elif is_news:
            self.logged_changes += 1
        previous = self._identity.primary_datacenter
        self.on_change(before, merged)
        self._forget_removed()
        latest = self.roles.latest
        primary = self.roles.primary(self.configured_primary)
        if latest != before.roles.latest or primary != self._identity.primary_datacenter:
            self._identity.primary_datacenter = primary
            log.warning(
                "the primary datacenter is %s: epoch=%d promoted=%s primary_datacenter=%s",
                primary, latest.epoch, latest.primary, self.configured_primary,
            )  # fmt: skip
            self.on_promotion()
        if before.machines:
            for name in sorted(
                self.roles.issuers(primary) - before.roles.issuers(previous) - {primary}
            ):
                log.warning("a former primary may now list machines and roots: datacenter=%r", name)
        self.changed.fire()
        for change in changes(before, merged) if is_news else ():
            details = " ".join(f"{key}={value[:255]!r}" for key, value in change.items() if value)
            log.info("the membership changed: %s sender=%s", details, sender or "(our log)")
            self.audit(change, sender)

    def _implied_by_pruning(self, before: Membership, after: Membership, sender: str) -> Membership:
        """Returns the revocations that the sender of new tombstones must not be able to withhold."""
        here = self._identity.datacenter
        implied = server_revocations(before, after, here)
        if not (sender and self._context.is_leader):
            return implied
        now_s = self._context.unix_ns() // 10**9
        return implied.merged(exposed_signers(before, after, here, now_s))

    async def next_change(self, known: Membership, timeout_s: float = RECHECK_S) -> None:
        """Returns once the record is not `known` any more, or after the timeout."""
        if self.current is known:
            await self.changed.wait(timeout_s)

    async def next_revocation(self, known: Membership, timeout_s: float = RECHECK_S) -> None:
        """Returns once a change since `known` may have ended a permission, or after the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not may_revoke(known, self.current, self._identity.datacenter):
                    known = self.current
                    await self.changed.wait(None)

    def storable(self, record: Membership) -> Membership:
        """Returns the rows that belong in Raft.

        Without the managed CA, these are only the roles: any row keeps servers of Consul 1.8 out.
        """
        is_managed = self._context.config.agent_ca.enabled
        return record if is_managed else Membership(record.roles)

    async def commit(self, *rows: Row, about: str = "") -> Membership:
        """Merges rows into the record on the leader, and returns the result.

        It also commits all that was learned from others. Each row is one entry of the log, in the order of
        `Membership.encode`. Raises Raft's errors, and `DomainError` beside a server of Consul.

        `about` is the datacenter whose machines the revocations and grants concern. If that is a branch, they
        count only there, because it has chosen their IDs.
        """
        context = self._context
        if about != context.datacenter and (scope := self.current.scope(about)):
            rows = tuple(
                row.scoped(scope) if isinstance(row, Revocation | Grant) else row for row in rows
            )
        added = Membership.of(*rows)
        if rows and not self.storable(added).encode():
            self.learn(added)
            return self.current
        async with self._committing:
            before = self.refresh()
            after = before.merged(added)
            await self._stored.write(self.storable(after))
        context.changes.note_membership(changes(before, after) if rows else ())
        self.learn(added)
        return self.refresh()

    async def update_roles(self, change: Callable[[], Roles]) -> None:
        """Stores the roles that `change` derives from the present ones. Raises its errors, and Raft's."""
        made: list[MembershipChange] = []

        def update(_stored: Roles | None) -> Roles:
            before = self.refresh().roles
            after = change()
            made.extend(changes(Membership(before), Membership(after)))
            return after

        await self._context.update_record(ROLES, update)
        self._context.changes.note_membership(made)

    async def follow_log(self) -> None:
        """Follows the rows in Raft until it is cancelled."""
        while True:
            self.refresh()
            await next_change((self._context.store.metadata.version().watch,))

    async def keep_file(self, data_dir: Path) -> None:
        """Saves the record after each change, until it is cancelled."""
        writer = membership_file.Writer(data_dir)
        saved = Membership()
        while True:
            if (record := self.current) != saved:
                try:
                    await asyncio.to_thread(writer.save, record)
                except OSError as error:
                    log.error("failed to save the membership record, will retry: %s", error)
                    await asyncio.sleep(RETRY_S)
                    continue
                saved = record
            await self.next_change(record)
