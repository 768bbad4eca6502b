"""Finds the deleted tokens that a restore has brought back, by comparing the states before and after it."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import NamedTuple

from proconsul.domain.acl.types import ACLToken
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.operator.types import RestoreReport, RevivedToken
from proconsul.server.replication.fingerprint import Fingerprint, federation_fingerprint
from proconsul.state.store import Store
from proconsul.state.table import TOKENS
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.printable import TEXT_CHARS_MAX
from proconsul.util.redact import HIDDEN
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.server.snapshot")

LOGGED_MAX = 1000


class StoredTokens(NamedTuple):
    """The tokens of one state, and the federation that has issued them."""

    by_secret: Mapping[str, ACLToken]
    federation: Fingerprint

    @classmethod
    def live(cls, store: Store) -> StoredTokens:
        """Returns a view that follows all writes until a restore replaces the tables."""
        return cls(TOKENS.rows(store.tables), federation_fingerprint(store))

    def copy(self) -> StoredTokens:
        """Returns the tokens as they are now."""
        return StoredTokens(dict(self.by_secret), self.federation)


def find_revived(
    before: StoredTokens, after: StoredTokens, ledger: TokenLedger, *, index: int, now_ns: int
) -> Steps[RestoreReport]:
    """Returns the valid tokens whose secrets only `after` has. `index` is that of the snapshot."""
    is_related = before.federation.is_same_federation(after.federation)
    revived = []
    for secret, token in after.by_secret.items():
        yield
        if secret == ANONYMOUS_SECRET or token.create_index > index:
            continue
        if present := before.by_secret.get(secret):
            # A cluster from before Consul 1.4 may have no fingerprint.
            is_related = is_related or present == token
        elif not (token.is_expired(now_ns) or ledger.is_revoked(token)):
            description = token.description.replace(secret, HIDDEN)[:TEXT_CHARS_MAX]
            revived.append(RevivedToken(token.accessor_id, description, token.local))
    if revived and not is_related:  # another cluster never had them, so it has not deleted them
        return RestoreReport(tokens_compared=False)
    return RestoreReport(tokens_compared=True, revived_tokens=tuple(revived))


def log_revived(report: RestoreReport) -> None:
    """Logs a warning for each of the first `LOGGED_MAX` tokens."""
    if not report.tokens_compared:
        log.warning("the snapshot is of another cluster, so it may have revived deleted tokens")
    tokens = report.revived_tokens
    for token in tokens[:LOGGED_MAX]:
        log.warning(
            "the restore revived a deleted token: accessor=%s description=%r",
            token.accessor_id,
            token.description,
        )
    if len(tokens) > LOGGED_MAX:
        log.warning("the restore revived %d more deleted tokens", len(tokens) - LOGGED_MAX)
