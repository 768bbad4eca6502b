"""The leader routine that deletes expired tokens (agent/consul/acl_token_exp.go).

A token whose expiry may be due to a wrong clock is rewritten unchanged instead. Like a deletion, that makes
all caches, streams and replicas check it again.
"""

import itertools
import logging
import sys

from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import encode
from proconsul.domain.log.messages import MessageType
from proconsul.rpc.blocking import next_change
from proconsul.runtime.polling import next_poll, poll_delay_s
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.batches import BATCH_DELETES_MAX, batches
from proconsul.server.acl.system import AclSystem
from proconsul.server.timers.expiry import ExpiryClock
from proconsul.state.errors import StateError
from proconsul.state.table import TOKENS
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import batched, map_rows

log = logging.getLogger("proconsul.server")

ROUND_S = 1.0
ROUNDS_PER_REVIEW = 30
"""The tokens that were kept are evaluated again only this rarely, because they may be many."""
CLOCK_S = 30.0
"""An idle reaper still reads the clock this often, so that it knows the age of a jump."""


class TokenReaper:
    """Deletes local tokens wherever they are kept, and global ones in the primary."""

    def __init__(self, system: AclSystem) -> None:
        self._system = system
        self._clock = ExpiryClock(system.context.unix_ns)
        self._kept: set[str] = set()
        """The accessors of the tokens that had expired in the last round."""

    def is_idle(self) -> bool:
        """Returns True if no round has work until a token changes."""
        rows = self._system.rows
        return not self._kept and not any(
            rows.expired_tokens(local=local, now_ns=sys.maxsize, limit=1) for local in (True, False)
        )

    async def reap(self, *, reviews_kept: bool) -> None:
        """Runs one round. Raises Raft's errors."""
        system = self._system
        now_ns = self._clock.read()
        expired = {
            token.accessor_id: token
            for local in (True, False)
            if (system.keeps_tokens if local else system.is_primary)
            for token in system.rows.expired_tokens(local=local, now_ns=now_ns, limit=sys.maxsize)
        }
        if due := [row for key, row in expired.items() if reviews_kept or key not in self._kept]:
            verdicts = await run_steps(map_rows(due, self._has_ended), internal=True)
            await self._delete(list(itertools.compress(due, verdicts)))
        # This includes those that are valid again, because the clock was corrected.
        if changed := expired.keys() ^ self._kept:
            await self._rewrite(sorted(changed), now_ns)
            self._kept = set(expired)

    def _has_ended(self, token: ACLToken) -> bool:
        ends_ns = token.expires_ns or 0
        return self._clock.has_ended(ends_ns, ends_ns - token.created_ns)

    async def _delete(self, expired: list[ACLToken]) -> None:
        for tokens in batched(expired, BATCH_DELETES_MAX):
            log.info("deleting expired ACL tokens: amount=%d", len(tokens))
            command = r.ACLTokenBatchDeleteRequest([token.accessor_id for token in tokens])
            await self._system.context.apply(MessageType.ACL_TOKEN_DELETE, command)
            for token in tokens:
                self._system.resolver.forget("token", token.secret_id)

    async def _rewrite(self, accessors: list[str], now_ns: int) -> None:
        """The check-and-set keeps it from undoing a concurrent change or deletion."""
        found = await run_steps(self._system.rows.by_ids(TOKENS, accessors), internal=True)
        for tokens in batches(found.value, lambda token: len(encode(token))):
            command = r.ACLTokenBatchSetRequest(list(tokens), cas=True, allow_missing_links=True)
            try:
                await self._system.context.apply(MessageType.ACL_TOKEN_SET, command)
            except StateError:  # A promoted primary may lack a token's auth method.
                await self._delete([token for token in tokens if token.is_expired(now_ns)])


async def reap_forever(system: AclSystem) -> None:
    """Runs a round every `ROUND_S` while any token has an expiry, and otherwise after each change."""
    reaper = TokenReaper(system)
    for number in itertools.count():
        if reaper.is_idle():
            await next_change([system.context.store.acl.changes()], poll_delay_s(CLOCK_S))
        await next_poll(ROUND_S)
        try:
            await reaper.reap(reviews_kept=number % ROUNDS_PER_REVIEW == 0)
        except (ProconsulError, TimeoutError) as error:
            log.error("error reaping expired ACL tokens: error=%s", error)
