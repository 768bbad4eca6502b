"""Gives machines their tokens back after a restore or a forced promotion has lost them.

The machine supplies the secrets, so its files and a running Envoy stay as they are. The record decides the
permissions. A branch's machines also get their first tokens in this way, from their own leader.

See docs/design/certificates.md.
"""

import asyncio
import uuid
from copy import replace

from proconsul.domain.acl.types import RESERVED_PREFIX, ACLToken
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.enrolment import token_claims as c
from proconsul.domain.enrolment.agent_ca import UnmanagedError
from proconsul.domain.enrolment.grants import SERVICES_MAX, service_kind, service_of
from proconsul.domain.enrolment.machines import (
    REPLICATION,
    TOKEN_KINDS,
    is_replaceable,
    permitted_kinds,
)
from proconsul.domain.errors import AclDisabledError, DomainError, PermissionDeniedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import (
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.enrolment import issuer, service_settings, tokens
from proconsul.pki.token_claims import verify_claim
from proconsul.rpc.table import Call
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.reads import read
from proconsul.state.watch import QueryResult


async def authenticate(context: ServerContext, request: c.TokenClaim) -> ListedMachine:
    """Returns the listed machine that has signed a claim. Raises `ProconsulError`."""
    sender = await compute(verify_claim, request)
    record = context.membership.refresh()
    name = sender.name
    machine = record.machine(name.datacenter, name.node, sender.key_id)
    if machine is None or not record.is_active(machine):
        raise PermissionDeniedError(
            f"the key of {name.node[:64]!r} is {'revoked' if machine else 'not listed yet'}: see"
            " `proconsul machines list`"
        )
    return machine


def check_ready(policy: TrustPolicy, *, has_acls: bool, records_deletions: bool) -> None:
    """Raises `DomainError` unless this datacenter can tell a lost token from a deleted one."""
    if not has_acls:
        raise AclDisabledError
    if not policy.has_managed_ca:
        raise UnmanagedError(policy.datacenter)
    if not records_deletions:
        raise DomainError(f"first upgrade all servers of {policy.datacenter}")


def is_entitled(record: Membership, machine: ListedMachine, kind: str) -> bool:
    """Returns True if a machine's roles or grants give it a token of this kind."""
    grant = record.grant(machine.enrolment_id, service_of(kind), machine.datacenter)
    is_branch = record.roles.is_branch(machine.datacenter)
    return grant.is_active or kind in permitted_kinds(machine.roles, is_branch=is_branch)


def claimable_token(
    ledger: TokenLedger,
    machine: ListedMachine,
    held: c.HeldToken,
    stored: ACLToken | None,
    *,
    is_usable: bool,
) -> ListedToken | None:
    """Returns the entry under which a secret is valid for this machine, or None if it must not be.

    `stored` is the token that has this secret, and `is_usable` says whether a new token could have it.
    Raises `DomainError` if the machine has had too many tokens.
    """
    token = ledger.row_of(stored) if stored else ledger.listed(held.secret)
    if token is None:
        if stored or not held.is_own or not is_usable:
            return None
        if len(ledger.rows_of(machine)) >= c.TOKENS_MAX:
            raise DomainError(f"{machine.node} has had {c.TOKENS_MAX} tokens: enrol it again")
        token = token_row(machine, held.kind, held.secret, str(uuid.uuid4()))
        if (service := service_of(held.kind)) and ledger.record.roles.is_branch(machine.datacenter):
            # The centre does not know this token, so its withdrawals cannot revoke it by name.
            grant = ledger.record.grant(machine.enrolment_id, service)
            token = replace(token, grant_changes=grant.changes)
    elif held.is_own and not token.enrolment_id and token.place == machine.place:
        # A forced promotion may have kept the token, and lost its row.
        token = token_row(machine, token.kind, held.secret, token.accessor_id)
    return (
        token
        if token.is_of(machine) and token.kind == held.kind and ledger.is_valid(token)
        else None
    )


class TokenClaims:
    """The endpoints. `lock` serialises them with enrolments."""

    def __init__(self, context: ServerContext, lock: asyncio.Lock) -> None:
        self._context = context
        self._acl = context.store.acl
        self._lock = lock

    def to_tokens(self, request: c.TokenWatch) -> c.TokenWatch:
        """Sends a server's watch to the primary, since nothing is replicated once its token is lost there."""
        if self._context.is_branch:
            return request
        config = self._context.config
        is_server = any(token.kind == REPLICATION for token in request.held)
        if is_server or not config.acl.enable_token_replication:
            return replace(
                request, datacenter=request.datacenter or config.identity.primary_datacenter
            )
        return request

    async def missing(self, request: c.TokenWatch, _call: Call) -> c.MissingTokens:
        """Blocks until the set of tokens that are missing in this datacenter changes."""
        held = request.held[: len(TOKEN_KINDS) + SERVICES_MAX]

        def query() -> QueryResult[tuple[str, ...]]:
            kinds = tuple(token.kind for token in held if self._is_missing(token))
            return QueryResult(self._acl.last_change(), kinds, self._acl.changes())

        return await read(
            self._context,
            request,
            query,
            lambda kinds: c.MissingTokens(kinds=kinds),
            until_changed=True,
        )

    def _is_missing(self, held: c.HeldToken) -> bool:
        """A revoked token counts only if the agent can replace it."""
        ledger = self._context.membership.ledger
        token = None if is_replaceable(held.kind) else ledger.listed(held.secret)
        return not self._exists(held.secret) and (token is None or ledger.is_valid(token))

    def _exists(self, secret: str) -> bool:
        token = self._acl.token_by_secret(secret).value
        return token is not None and not self._context.membership.ledger.is_revoked(token)

    async def claim(self, request: c.TokenClaim, _call: Call) -> c.ClaimResult:
        """Creates the missing tokens of the machine that has signed the request."""
        check_ready(
            self._context.membership.policy,
            has_acls=self._context.config.acl.enabled,
            records_deletions=tokens.records_deletions(self._context),
        )
        machine = await authenticate(self._context, request)
        issuer.check_target(self._context, machine.datacenter)
        if issuer.is_other_branch(self._context, machine.datacenter):
            raise PermissionDeniedError(f"only the branch {machine.datacenter} issues its tokens")
        machine_name = f"{machine.datacenter}/{machine.node}"
        membership = self._context.membership
        settings = request.service
        # A name that is granted while the claim waits for the lock has not been looked up.
        catalogs: service_settings.Catalogs = {machine.datacenter: None}
        if settings and is_entitled(membership.current, machine, service_kind(settings.name)):
            catalogs = await service_settings.find_instances(self._context, settings.name)
        async with self._lock:
            machine = membership.current.machines[machine.id]  # its roles may have changed
            held = {
                claimed.kind: claimed
                for claimed in request.held
                if is_entitled(membership.current, machine, claimed.kind)
            }
            removed = await self._retire(machine, request.retired)
            rows = {
                token.secret: listed
                for token in held.values()
                if (listed := self._claimable(machine, token))
            }
            if settings and any(row.kind == service_kind(settings.name) for row in rows.values()):
                try:
                    await service_settings.apply(self._context, machine, settings, catalogs)
                except service_settings.SettingsRefusedError as error:
                    return c.ClaimResult(machine_name, {}, (), objection=str(error))
            await tokens.create_tokens(self._context, rows)
        for service in removed:
            await service_settings.delete_unused_protocol(
                self._context, machine, service, self._lock
            )
        return c.ClaimResult(
            machine_name,
            {row.kind: row.accessor_id for row in rows.values()},
            tuple(kind for kind, token in held.items() if self._needs_replacement(machine, token)),
            tuple(
                name
                for claimed in request.held
                if (name := service_of(claimed.kind)) and claimed.kind not in held
            ),
        )

    async def _retire(self, machine: ListedMachine, hashes: tuple[str, ...]) -> set[str]:
        """Revokes tokens of the machine, and returns the names of their services."""
        membership = self._context.membership
        now_s = self._context.unix_ns() // 10**9
        rows = filter(None, map(membership.current.tokens.get, hashes[: c.TOKENS_MAX]))
        if valid := [row for row in rows if row.is_of(machine) and membership.ledger.is_valid(row)]:
            await membership.commit(
                *(Revocation(Revoked.TOKEN, row.id, now_s, "replaced") for row in valid)
            )
        return {service_of(row.kind) for row in valid} - {""}

    def _claimable(self, machine: ListedMachine, held: c.HeldToken) -> ListedToken | None:
        ledger = self._context.membership.ledger
        stored = self._acl.token_by_secret(held.secret).value
        return claimable_token(
            ledger, machine, held, stored, is_usable=self._is_usable(held.secret)
        )

    def _needs_replacement(self, machine: ListedMachine, held: c.HeldToken) -> bool:
        """Nothing shows whether an older build has issued a secret, so that is assumed."""
        is_listed = self._context.membership.ledger.listed(held.secret) is not None
        return (held.is_own or is_listed or not machine.signature) and not self._exists(held.secret)

    def _is_usable(self, secret: str) -> bool:
        is_well_formed = is_uuid(secret) and not secret.startswith(RESERVED_PREFIX)
        return is_well_formed and self._acl.token_by_accessor(secret).value is None

    async def restore(self, request: c.LostTokens, call: Call) -> bool:
        """Takes listed tokens back from a secondary. Returns False if none of them is valid."""
        call.authorizer.require("acl:write")
        if not tokens.records_deletions(self._context):
            return False
        async with self._lock:
            ledger = self._context.membership.ledger
            rows = {
                secret: token for secret in request.secrets if (token := ledger.restorable(secret))
            }
            await tokens.create_tokens(self._context, rows)
        return bool(rows)
