"""Turns tokens into authorizers, on servers and on client agents (`ACLResolver` in agent/consul/acl.go).

`known` returns synchronously, for most calls by one look into a dictionary. `resolve` may have to ask other
servers. What follows from this server's own state is cached until that state changes. Tokens with
equal rules get the same authorizer, so that their reads are shared.
"""

import asyncio
import logging
from collections.abc import Callable, Hashable
from functools import lru_cache, partial
from weakref import WeakValueDictionary

from proconsul.acl.remote_rows import AclRemoteError, Environment, RemoteRows, Until
from proconsul.acl.token_rows import TokenRows, TokenSource
from proconsul.domain import errors
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer, DownPolicy
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import NO_RULES, PolicyRules, RulesError, Syntax, merge_rules
from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLToken
from proconsul.domain.enrolment.machines import AGENT
from proconsul.domain.enrolment.token_owners import (
    AgentAuthorizer,
    InstanceAuthorizer,
    confined_to,
    owner_of,
)
from proconsul.rpc.token_watches import TokenWatches
from proconsul.runtime.sweeper import Sweeper
from proconsul.runtime.workers import compute
from proconsul.settings.acl import AclSettings
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.synchronous import WOULD_WAIT, run_synchronously
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.acl")

ROOTS = frozenset({"allow", "deny", "manage"})
"""Names of default policies, never secrets."""
ENTRIES_MAX = 10_240
POLICIES_MAX = 1024
SHORT_RULES_CHARS = 16_384
"""Rules up to this length are parsed on the event loop, and longer ones on a thread."""


class TokenResolver:
    """The resolver of one agent."""

    def __init__(
        self,
        settings: AclSettings,
        source: TokenSource,
        environment: Environment,
        *,
        may_be_disabled: bool = False,
    ) -> None:
        """With `may_be_disabled`, it trusts servers that say that ACLs are off. Client agents do."""
        self.settings = settings
        self._source = source
        self._env = environment
        self._remote = RemoteRows(settings, environment, may_be_disabled=may_be_disabled)
        self._rows = TokenRows(source, self._remote, environment)
        allow = settings.allows_by_default
        # The other values extend the cache. For tokens that it lacks, the default policy counts as in Consul.
        down = {"allow": True, "deny": False}.get(settings.down_policy, allow)
        self._default_allow = allow
        self._down = DownPolicy(NO_RULES, default_allow=down)
        self._known: dict[str, tuple[Authorizer, float | None]] = {}
        self._following = False
        self._changes = 0
        """How often something changed that permissions depend on."""
        self._failures = LogDeduplicator()
        self.parse = lru_cache(POLICIES_MAX)(parse_rules)
        """The check of a new policy uses it too, so that its first use need not parse it again."""
        self._compiling = WeakValueDictionary[Hashable, asyncio.Lock]()
        self._authorizers: dict[Hashable, Authorizer] = {}
        self._in_use: WeakValueDictionary[Hashable, Authorizer] = WeakValueDictionary()
        """Equal rules keep their authorizer while it is in use, since a new one ends blocking queries."""
        self._sweeper = Sweeper(self._clear_caches)
        self.watches = TokenWatches(self.resolve)
        self.serves_device: Callable[[str, str | None], bool] = lambda _secret, _name: False
        """Returns True for the agent token of a machine that serves this device, or any one for None."""

    # -- authorizers -----------------------------------------------------------------------

    @property
    def enabled(self) -> bool:
        """Whether ACLs are on, here and as far as we know on the servers."""
        return self.settings.enabled and not self._remote.are_disabled

    def known(self, secret: str) -> Authorizer | None:
        """Returns the authorizer of a token; None if that needs a call or a thread. Use `resolve` then.

        Raises `AclNotFoundError`, `RootDeniedError`, `PermissionDeniedError`, `RulesError`.
        """
        entry = self._known.get(secret)
        if entry is not None and (entry[1] is None or self._env.monotonic() < entry[1]):
            return entry[0]
        # If nobody has to be asked, the coroutine ends without suspending.
        found = run_synchronously(self.resolve(secret))
        return None if found is WOULD_WAIT else found

    async def resolve(self, secret: str) -> Authorizer:
        """The permissions of a token. Raises as `known` does."""
        if not self.enabled:
            return EVERYTHING
        if secret in ROOTS:
            raise errors.RootDeniedError
        until = Until()
        changes = self._follow()
        began = self._env.monotonic()
        try:
            token, policies = await self._rows.with_token(
                secret or ANONYMOUS_SECRET, until, self._rows.policies_of
            )
        except AclRemoteError as error:
            is_new = self._failures.should_log(str(error), self._env.monotonic())
            log.log(
                logging.ERROR if is_new else logging.DEBUG, "Error resolving token: error=%s", error
            )
            return self._down if self.enabled else EVERYTHING
        found = self._confine(await self.authorizer_of(policies), token, self._env.datacenter)
        self._env.metrics.sample("consul.acl.ResolveToken", (self._env.monotonic() - began) * 1000)
        if self._changes == changes:
            self._cache(secret, found, until.deadline)
        else:  # The result may lack that change, and a blocking query may be about to start with it.
            self.watches.recheck({secret})
        return found

    async def resolve_in(self, datacenter: str, secret: str, *, default_allow: bool) -> Authorizer:
        """Returns the permissions that a token has in another datacenter, with that one's default policy.

        A local token is anonymous there. No down policy applies: it raises `AclRemoteError` instead, and
        otherwise as `known` does.
        """
        if not self.enabled:
            return EVERYTHING
        find = partial(self._rows.policies_of, datacenter=datacenter)
        token, policies = await self._rows.with_token(secret or ANONYMOUS_SECRET, Until(), find)
        if token.local:
            _, policies = await self._rows.with_token(ANONYMOUS_SECRET, Until(), find)
        if default_allow == self._default_allow:
            granted = await self.authorizer_of(policies)
        else:
            granted = await compute(
                lambda: Authorizer(self.merged_rules(policies), default_allow=default_allow)
            )
        return self._confine(granted, token, datacenter)

    def is_down_policy(self, authorizer: Authorizer) -> bool:
        """Returns True if `resolve` gave this authorizer because no server could check the token."""
        return authorizer is self._down

    def is_valid_during_outage(self, secret: str) -> bool:
        """Returns True if a token may still see its earlier results while no server can be asked.

        It does not wait, but starts to look the token up, so that its expiry is known during an outage.
        """
        try:
            authorizer = self.known(secret)
        except errors.DomainError:
            return False
        return self.settings.down_policy != "deny" or authorizer not in (None, self._down)

    def peek(self, secret: str) -> tuple[bool, ACLToken | None]:
        """Returns whether this agent knows whose secret it is, and that token. It may no longer be valid."""
        try:
            is_final, token = self._source.token(secret)
        except (
            errors.NoLeaderError
        ):  # The state is lost, and the audit log must not fail its restore.
            return False, None
        if is_final or (cached := self._remote.tokens.get(secret)) is None:
            return is_final, token
        return cached.value is not None, cached.value

    def accessor(self, secret: str) -> str:
        """Returns the accessor ID of a token, or "" if this agent does not know it."""
        token = self.peek(secret or ANONYMOUS_SECRET)[1]
        return token.accessor_id if token else ""

    async def roles_of(self, secret: str) -> tuple[ACLToken, list[ACLRole]]:
        """Returns a token and its roles.

        Raises `AclNotFoundError`, `PermissionDeniedError`, `AclRemoteError`.
        """
        return await self._rows.with_token(secret or ANONYMOUS_SECRET, Until(), self._rows.roles_of)

    async def rows_of(self, secret: str) -> tuple[ACLToken, list[ACLRole], list[ACLPolicy]]:
        """A token, its roles, and all policies that are valid for it here, made up ones too.

        Raises `AclNotFoundError`, `PermissionDeniedError`, `AclRemoteError`.
        """

        async def find(token: ACLToken, until: Until) -> tuple[list[ACLRole], list[ACLPolicy]]:
            roles = await self._rows.roles_of(token, until)
            return roles, await self._rows.policies_of(token, until)

        token, (roles, policies) = await self._rows.with_token(
            secret or ANONYMOUS_SECRET, Until(), find
        )
        return token, roles, policies

    async def linked_rows(self, secret: str) -> object:
        """Returns a value that stays equal only while a token has the same permissions in all datacenters.

        Raises `AclNotFoundError`, `PermissionDeniedError`, `AclRemoteError`.
        """
        return await self._rows.with_token(secret or ANONYMOUS_SECRET, Until(), self._rows.links_of)

    def forget(self, noun: str, row_id: str) -> None:
        """Forgets everything that follows from a `token` (given by its secret), `policy` or `role`.

        A policy or role affects all tokens, since nothing records which of them use it.
        """
        self._remote.forget(noun, row_id)
        self._forget_tokens({row_id} if noun == "token" else None)

    def use(self, source: TokenSource, acl_datacenter: str) -> None:
        """Changes where rows are looked up, as after a promotion. `source` must read the same state."""
        self._source = source
        self._remote.acl_datacenter = acl_datacenter
        self._rows = TokenRows(source, self._remote, self._env)
        self.forget_all()

    async def watch_remote_rows(self) -> None:
        """Expires the rows that were cached from other servers whenever they change, until cancelled."""
        while True:
            await self._remote.expire_at_change()
            self.forget_all()

    # -- rules -----------------------------------------------------------------------------

    def _cache(self, secret: str, found: Authorizer, until: float | None) -> None:
        if len(self._known) >= ENTRIES_MAX:
            self._known.clear()
        self._known[secret] = found, until
        self._sweeper.schedule()

    def _clear_caches(self) -> None:
        """Frees the memory of unused tokens and rules. No permission changes, so it ends no query."""
        self._known.clear()
        self._authorizers.clear()
        self.parse.cache_clear()

    def _follow(self) -> int:
        """Learn of the next change of the rows. Returns how often they changed so far."""
        if not self._following:
            self._following = True
            self._source.on_change(self._changed)
        return self._changes

    def _changed(self, secrets: set[str] | None) -> None:
        self._following = False
        self._forget_tokens(secrets)

    def _forget_tokens(self, secrets: set[str] | None) -> None:
        # The anonymous token also stands for the empty secret.
        if secrets is None or ANONYMOUS_SECRET in secrets:
            self.forget_all()
            return
        self._follow()  # the other tokens stay cached
        self._changes += 1
        self.watches.recheck(secrets)
        for secret in secrets:
            self._known.pop(secret, None)

    def forget_all(self) -> None:
        """Resolves every token again at its next use, including those of blocking queries."""
        self._changes += 1
        self.watches.recheck()
        self._known.clear()

    async def authorizer_of(self, policies: list[ACLPolicy]) -> Authorizer:
        """Returns the permissions that these policies give together. Raises `RulesError`."""
        # The order matters: of rules that contradict each other in levels like "Read", the first one counts.
        key = tuple((policy.rules, policy.syntax) for policy in policies)
        if (found := self._in_use.get(key)) is not None:
            return found
        async with self._compiling.setdefault(key, asyncio.Lock()):
            if (found := self._in_use.get(key)) is None:
                is_short = sum(len(row.rules) + 1 for row in policies) <= SHORT_RULES_CHARS
                found = (
                    self._compile(policies) if is_short else await compute(self._compile, policies)
                )
                if len(self._authorizers) >= POLICIES_MAX:
                    self._authorizers.clear()
                self._in_use[key] = self._authorizers[key] = found
                self._sweeper.schedule()
        return found

    def _confine(self, granted: Authorizer, token: ACLToken, datacenter: str) -> Authorizer:
        if owner := confined_to(token):
            key = (granted, owner, datacenter)
            return self._in_use.setdefault(key, InstanceAuthorizer(*key))
        owner = owner_of(token)
        if owner is None or (owner.kind, owner.datacenter) != (AGENT, datacenter):
            return granted
        secret = token.secret_id
        agent = AgentAuthorizer(granted, owner.node, lambda name: self.serves_device(secret, name))
        return self._in_use.setdefault((granted, owner, secret), agent)

    def _compile(self, policies: list[ACLPolicy]) -> Authorizer:
        return Authorizer(self.merged_rules(policies), default_allow=self._default_allow)

    def merged_rules(self, policies: list[ACLPolicy]) -> PolicyRules:
        """Returns the rules of all these policies together. It is thread-safe. Raises `RulesError`."""
        return merge_rules(map(self._rules, policies))

    def _rules(self, policy: ACLPolicy) -> PolicyRules:
        try:
            return self.parse(policy.rules, Syntax(policy.syntax))
        except (RulesError, ValueError) as error:
            raise RulesError(
                f'failed to parse the ACL policies: failed to parse "{policy.name}": {error}'
            ) from None
