"""One server's knowledge of the roles of all datacenters."""

from __future__ import annotations

import logging
from collections.abc import Callable

from proconsul.cluster.identity import Identity
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.rpc.blocking import next_change
from proconsul.runtime.wakeup import Signal
from proconsul.state.store import Store

log = logging.getLogger("proconsul.federation")


class RoleTracker:
    """Keeps `identity.primary_datacenter` current.

    It merges the record in Raft with the copies of other datacenters. It never goes back, so restoring an
    older snapshot does not undo a promotion.
    """

    def __init__(self, identity: Identity, store: Store) -> None:
        self._identity, self._store = identity, store
        self.configured = identity.primary_datacenter
        self.current = Roles()
        self.changed = Signal()
        """Fires when `current` changes."""
        self.on_promotion: Callable[[], None] = lambda: None

    @property
    def is_overridden(self) -> bool:
        """True if `primary_datacenter` was edited after the last promotion."""
        return self.current.latest.primary not in ("", self._identity.primary_datacenter)

    def refresh(self) -> Roles:
        """Returns the roles, including all that this server has applied from its log."""
        if stored := self._store.metadata.get(ROLES).value:
            self.learn(stored)
        return self.current

    def learn(self, roles: Roles) -> None:
        """Merges a copy, which must have been committed in some datacenter."""
        before, self.current = self.current, self.current.merged(roles)
        if self.current == before:
            return
        latest, primary = self.current.latest, self.current.primary(self.configured)
        if latest != before.latest or primary != self._identity.primary_datacenter:
            self._identity.primary_datacenter = primary
            log.warning(
                "the primary datacenter is %s: epoch=%d promoted=%s primary_datacenter=%s",
                primary, latest.epoch, latest.primary, self.configured,
            )  # fmt: skip
            self.on_promotion()
        self.changed.fire()

    async def follow_log(self) -> None:
        """Follows the record until it is cancelled."""
        while True:
            self.refresh()
            await next_change((self._store.metadata.get(ROLES).watch,))
