"""One server's rate limits for its exchanges with branches."""

import asyncio
import logging
from collections import defaultdict
from itertools import islice

from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.branch_rows import reported_by
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.federation.mesh_trust import BranchRoots
from proconsul.domain.federation.tombstones import TombstoneBatch
from proconsul.federation.membership.branch_authority import signed_updates
from proconsul.server.membership_record.local_copy import MembershipTracker
from proconsul.util.throttle import LogDeduplicator, TokenBucket

log = logging.getLogger("proconsul.federation")

BRANCH_BYTES_MAX = 4 << 20
"""One message of a branch. It is enough for all of its quotas."""
BATCH_ROWS_MAX = 32
BATCHES_PER_S = 0.1
"""Each batch of new rows costs an exchange with every other datacenter."""
BATCHES_BURST = 40
ROOT_CHANGES_PER_S = 1 / 600
"""Each change of a branch's roots is sent to every proxy of the federation."""
ROOT_CHANGES_BURST = 12
REPEATED_WITHDRAWALS_PER_S = ROOT_CHANGES_PER_S
"""A withdrawal is sent to every proxy, too."""
REPEATED_WITHDRAWALS_BURST = 64
BYTES_PER_S = 64 << 10
BYTES_BURST = 8 << 20
TRANSFER_BYTES = 64 << 10
"""The charge for each transfer that a branch begins, since its rows have to be compared and verified."""
EXCHANGE_BYTES = 4 << 10
"""The charge for each exchange without rows, which needs no handshake on an open connection."""


class BranchBorder:
    """Applies `branch_rows` and `branch_authority` to a server's copy of the record."""

    def __init__(self, membership: MembershipTracker) -> None:
        self._membership = membership
        self._batches = defaultdict[str, TokenBucket](
            lambda: TokenBucket(BATCHES_PER_S, BATCHES_BURST)
        )
        self._root_changes = defaultdict[str, TokenBucket](
            lambda: TokenBucket(ROOT_CHANGES_PER_S, ROOT_CHANGES_BURST)
        )
        self._withdrawals = defaultdict[str, TokenBucket](
            lambda: TokenBucket(REPEATED_WITHDRAWALS_PER_S, REPEATED_WITHDRAWALS_BURST)
        )
        self._bytes = defaultdict[str, TokenBucket](lambda: TokenBucket(BYTES_PER_S, BYTES_BURST))
        self._warnings = LogDeduplicator()
        membership.forget_removed_in(
            self._batches, self._root_changes, self._withdrawals, self._bytes
        )

    def admit(self, branch: str, size: int) -> None:
        """Counts bytes from an authenticated branch. Raises `DomainError` above its rate."""
        now = asyncio.get_running_loop().time()
        if size > BRANCH_BYTES_MAX or not self._bytes[branch].take(now, size):
            raise DomainError(f"the branch {branch} sends too much in the membership exchange")

    def learn(self, branch: str, updates: Membership) -> None:
        """Merges the rows that a branch may report. Those above its rate arrive with later exchanges."""
        membership = self._membership
        policy = membership.policy
        issuers = membership.roles.issuers(policy.primary_datacenter)
        membership.learn_from(branch, signed_updates(membership.current, branch, updates, issuers))
        is_primary = policy.datacenter == policy.primary_datacenter
        own = reported_by(membership.current, branch, updates, is_primary=is_primary)
        now = asyncio.get_running_loop().time()
        root_changes = self._root_changes[membership.roles.holder(branch)]
        batch = [
            row
            for row in islice(own, BATCH_ROWS_MAX)
            if not _rewrites_anchors(membership.current, row) or root_changes.take(now)
            if not _repeats_withdrawal(membership.current, row)
            or self._withdrawals[branch].take(now)
        ]
        if batch and self._batches[branch].take(now):
            membership.learn_from(branch, Membership.of(*batch))
        missing = sum(
            row.datacenter == branch and key not in membership.current.machines
            for key, row in updates.machines.items()
        )
        if missing and self._warnings.should_log(branch, now):
            log.warning(
                "machines of a branch are invalid, or exceed its rate or its quota; see"
                " docs/how-to/branches.md: datacenter=%s machines=%d", branch, missing,
            )  # fmt: skip


def _rewrites_anchors(record: Membership, row: Row) -> bool:
    """Returns True for changes that no small quota bounds. The anchors list revoked keys by their time."""
    if isinstance(row, Revocation):
        return row.kind is Revoked.KEY and row.id in record.revocations
    return isinstance(row, BranchRoots | TombstoneBatch)


def _repeats_withdrawal(record: Membership, row: Row) -> bool:
    """Returns True for a further withdrawal of one grant. It changes the anchors, and no quota bounds it."""
    if not isinstance(row, Grant) or not (known := record.grants.get(row.id)):
        return False
    return known.withdrawals > 0 and known.merged(row) != known.switched(is_active=True)
