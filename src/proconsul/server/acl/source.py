"""The tokens, policies and roles that a server knows by itself (agent/consul/acl_server.go).

In the primary datacenter these are all. In a secondary, policies and roles are replicated always, and
tokens only if the configuration says so. Until the first rows have arrived, the primary is asked.
A stalled server may have missed a deletion, so it asks its leader or the primary.
"""

import hmac
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from proconsul.acl.remote_rows import Environment
from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.acl.types import TYPE_MANAGEMENT, ACLPolicy, ACLRole, ACLToken
from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.server import lost_state
from proconsul.server.acl.device_tokens import serves_device
from proconsul.server.context import ServerContext
from proconsul.server.health.stall import StallMonitor
from proconsul.settings.acl import AclSettings
from proconsul.state.store import Store
from proconsul.state.table import POLICIES, ROLES, TOKENS, Table
from proconsul.util.defaults import ANONYMOUS_SECRET


class StoreSource:
    """The `TokenSource` of a server: its replicated state."""

    def __init__(
        self,
        store: Store,
        settings: AclSettings,
        unix_ns: Callable[[], int],
        *,
        is_primary: bool,
        stall: StallMonitor | None = None,
        is_revoked: Callable[[ACLToken], bool] = lambda _: False,
        on_unknown: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_unknown()` may raise a better explanation for a missing token."""
        self._is_revoked = is_revoked
        self._on_unknown = on_unknown
        self._store = store
        self._is_primary = is_primary
        self._unix_ns = unix_ns
        self._stall = stall
        self._has_tokens = is_primary or settings.enable_token_replication

    def token(self, secret: str) -> tuple[bool, ACLToken | None]:
        expected = self._store.metadata.row(SERVER_TOKEN).value
        if expected and (expected + secret).isascii() and hmac.compare_digest(expected, secret):
            return True, ACLToken(
                accessor_id=SERVER_TOKEN, secret_id=secret, type=TYPE_MANAGEMENT, local=True
            )
        token = self._store.acl.find_by_secret(secret)
        if token is not None and self._is_revoked(token):
            return True, None
        if not self._has_tokens or (self._stall and self._stall.is_behind):
            return False, None
        is_copy = not (self._is_primary or (token and token.local))
        if is_copy and self._stall and self._stall.stops_writes:
            return False, None
        if token is not None and not token.is_expired(self._unix_ns()):
            return True, token
        self._on_unknown()
        return self._is_filled(TOKENS), None

    def policy(self, policy_id: str) -> tuple[bool, ACLPolicy | None]:
        return self._linked(POLICIES, policy_id)

    def role(self, role_id: str) -> tuple[bool, ACLRole | None]:
        return self._linked(ROLES, role_id)

    def _linked[Named: (ACLPolicy, ACLRole)](
        self, table: Table[Named], row_id: str
    ) -> tuple[bool, Named | None]:
        if self._stall and self._stall.is_behind:
            return False, None
        row = self._store.acl.stored(table, row_id)
        return row is not None or self._is_filled(table), row

    def needs_bootstrap(self) -> bool:
        # A promoted primary has tokens without a bootstrap of its own.
        has_only_anonymous = TOKENS.rows(self._store.tables).keys() == {ANONYMOUS_SECRET}
        return self._is_primary and has_only_anonymous and self._store.acl.can_bootstrap()[0]

    def on_change(self, callback: Callable[[set[str] | None], None]) -> None:
        store = self._store
        version = self._store.version
        before = self._affecting_all()

        def report() -> None:
            only_tokens = store.changed_since(version, POLICIES.index, ROLES.index) == set()
            is_narrow = only_tokens and self._affecting_all() == before
            callback(store.changed_since(version, TOKENS.index) if is_narrow else None)

        store.acl.changes().add(report)

    def _affecting_all(self) -> tuple[bool, str]:
        return self._store.acl.was_written(TOKENS), self._store.metadata.row(SERVER_TOKEN).value

    def _is_filled(self, table: Table[Any]) -> bool:
        """Whether a row that is missing here does not exist at all."""
        return self._is_primary or self._store.acl.was_written(table)


def store_source(context: ServerContext) -> StoreSource:
    """Returns the source for the current role of this datacenter."""
    is_primary = context.config.identity.is_primary
    return StoreSource(
        context.store,
        context.config.acl,
        context.unix_ns,
        is_primary=is_primary,
        stall=context.stall,
        on_unknown=partial(lost_state.refuse_if_empty, context),
        is_revoked=lambda token: context.membership.ledger.is_revoked(token),  # noqa: PLW0108 - it is replaced
    )


def resolver(context: ServerContext) -> TokenResolver:
    """The resolver of a server."""
    identity = context.config.identity
    settings = context.config.acl
    token_resolver = TokenResolver(
        settings,
        store_source(context),
        Environment(
            datacenter=identity.datacenter,
            acl_datacenter=identity.primary_datacenter,
            call=context.call,
            spawn=context.spawn,
            monotonic=time.monotonic,
            unix_ns=context.unix_ns,
            metrics=context.metrics,
        ),
    )
    token_resolver.serves_device = partial(serves_device, context)
    return token_resolver


def everyone(_token: str) -> Authorizer:
    """Resolves any token while ACLs are off, at no cost."""
    return EVERYTHING
