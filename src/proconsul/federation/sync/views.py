"""The hash trees that the primary keeps for one branch, or for all full members.

A tree is brought up to date only when its site asks, so an absent site costs nothing but memory.
"""

import asyncio
from typing import Any, NamedTuple

from proconsul.domain.federation.sync import RowKind, TreeChanges
from proconsul.domain.kv.sharing import KeysVersion, SharedPrefix
from proconsul.federation.sync.branch_rows import BranchRows
from proconsul.federation.sync.feed import OfferedTree
from proconsul.federation.sync.history import CHANGED_KEYS_MAX, RowHistory
from proconsul.federation.sync.reduction import ReducedTable
from proconsul.federation.sync.source import UnitState
from proconsul.federation.sync.tree import empty_tree
from proconsul.runtime.scheduler import run_steps
from proconsul.state.sorted_rows import SortedRows

BRANCH_CHANGES_MAX = 32
"""The changes that a branch's tree remembers. It advances only a few times between two of its requests."""
LIVE_TOKENS_S = 60.0
"""The tree of `LIVE_TOKENS` serves only long transfers, so it is dropped once it was unused for this long."""


class SiteKey(NamedTuple):
    """A site in one role. Its view changes if any of the fields does."""

    name: str
    incarnation: int
    is_branch: bool


class SiteView:
    """The trees of one branch, or those of all full members if `branch` is None.

    All views share the lock `building`. A new leader gets requests from all sites at once, and would
    complete none in time if it hashed all rows for them concurrently.
    """

    def __init__(self, branch: SiteKey | None, building: asyncio.Lock) -> None:
        self._branch = branch
        self._building = building
        self._histories: dict[RowKind, RowHistory] = {}
        self._live_tokens_until = 0.0
        self.updating = asyncio.Lock()
        """Hold it while you take a state and get its trees, so that no tree returns to an earlier state."""

    async def tree(
        self, kind: RowKind, state: UnitState, reduced: ReducedTable | None
    ) -> OfferedTree:
        """Returns the tree of one kind in this state. `reduced` is for a branch that lacks capabilities."""
        self._expire_live_tokens(kind)
        copies = state.branch_rows[kind]
        if self._branch and reduced:
            async with reduced.updating:
                copies = await run_steps(reduced.view(copies, self._branch.name), internal=True)
        rows = self._rows(state.rows[kind], copies)
        if (history := self._histories.get(kind)) is None:
            empty = empty_tree(self._rows(SortedRows(), SortedRows()))
            async with self._building:
                first = await run_steps(empty.updated(rows), internal=True)
            changes_max = BRANCH_CHANGES_MAX if self._branch else CHANGED_KEYS_MAX
            history = self._histories[kind] = RowHistory(first, changes_max)
        elif history.tree.rows != rows:
            history.advance(await run_steps(history.tree.updated(rows), internal=True))
        version = KeysVersion(digest=history.tree.digest)
        header = TreeChanges(SharedPrefix(kind.prefix, version=version))
        return OfferedTree(header, history.tree, history)

    def _rows(self, for_members: SortedRows[Any], for_branches: SortedRows[Any]) -> Any:
        if self._branch is None:
            return for_members
        return BranchRows(for_branches, self._branch.name, self._branch.incarnation)

    def _expire_live_tokens(self, used: RowKind) -> None:
        now = asyncio.get_running_loop().time()
        if used is RowKind.LIVE_TOKENS:
            self._live_tokens_until = now + LIVE_TOKENS_S
        elif now > self._live_tokens_until:
            self._histories.pop(RowKind.LIVE_TOKENS, None)
