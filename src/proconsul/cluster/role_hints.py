"""Notices in gossip that a server knows of a promotion, a removal or other servers.

Anybody with the gossip key can forge a tag, so a tag is only a reason to ask that server. The response is
trusted because we dialled the server and verified its certificate.

See docs/design/membership-record.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import islice

from proconsul.cluster.server_members import server_of
from proconsul.gossip.core.serf import MemberEvent, MemberEventKind
from proconsul.rpc.dialer import Destination
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

ROLES_TAG = "roles"
"""A digest of a server's roles. It is missing until a datacenter is promoted or removed."""
FETCH_S = 4.0
FETCHES_MAX = 16
RETRY_S = 0.5
RETRY_S_MAX = 4.0


class RoleHints:
    """Awaits `fetch(server, digest)` for each server that appears with the tag, until that succeeds."""

    def __init__(
        self, fetch: Callable[[Destination, str], Awaitable[None]], tag: str = ROLES_TAG
    ) -> None:
        self._fetch = fetch
        self._tag = tag
        self._pending: dict[str, tuple[Destination, str]] = {}
        self._added = asyncio.Event()

    def members_changed(self, event: MemberEvent) -> None:
        """Takes an event of either pool."""
        is_alive = event.kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE)
        for member in event.members:
            self._pending.pop(member.name, None)
            if is_alive and self._tag in member.tags and (server := server_of(member)):
                self.add(member.name, server.destination, member.tags[self._tag])

    def add(self, name: str, server: Destination, digest: str) -> None:
        """Notes a reason to ask a server. It replaces an earlier one of that name."""
        self._pending[name] = server, digest
        self._added.set()

    async def run(self) -> None:
        """Fetches until it is cancelled."""
        backoff = Backoff(RETRY_S, RETRY_S_MAX)
        while True:
            if await wait_for_event(self._added, backoff.fail() if self._pending else None):
                backoff.reset()
            self._added.clear()
            batch = list(islice(self._pending.items(), FETCHES_MAX))
            await run_concurrently("role-hints", (self._try(*item) for item in batch))

    async def _try(self, name: str, hint: tuple[Destination, str]) -> None:
        try:
            await self._fetch(*hint)
        except (ProconsulError, TimeoutError) as error:
            log.debug("failed to fetch the %s that %s announces: %s", self._tag, name, error)
            if name in self._pending:
                self._pending[name] = self._pending.pop(name)  # the others are tried first
        else:
            if self._pending.get(name) is hint:
                del self._pending[name]
