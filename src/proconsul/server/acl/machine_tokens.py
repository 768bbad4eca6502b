"""Keeps the membership record in step with what operators and replication do to the tokens of machines."""

from collections.abc import Callable
from copy import replace

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.enrolment.token_claims import LostTokens
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation import cluster_tokens
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedToken, Revocation, Revoked
from proconsul.domain.federation.token_ledger import token_hash, token_row
from proconsul.rpc import methods
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.util.steps import batched

RETURNED_MAX = 256
"""How many tokens the primary creates in one command."""


async def before_write(context: ServerContext, token: ACLToken, original: ACLToken | None) -> None:
    """Lists a token that clones a machine's token or its description, to be revoked with the machine.

    Raises `RequestError` for a token that would not resolve.
    """
    if not context.config.agent_ca.enabled:
        return
    ledger = context.membership.ledger
    stored = context.store.acl.token_by_secret(token.secret_id).value
    row = ledger.row_of(stored) if stored else ledger.listed(token.secret_id)
    if row is None and (row := _derived_row(context, token, original)) is None:
        return
    if not ledger.is_valid(row):
        owner = f"the machine {row.datacenter}/{row.node}" if row.node else "a former machine"
        raise RequestError(
            f"This is a revoked token of {owner}: choose another SecretID and description"
        )
    if row.id not in ledger.record.tokens:
        await context.membership.commit(row)


def _derived_row(
    context: ServerContext, token: ACLToken, original: ACLToken | None
) -> ListedToken | None:
    ledger = context.membership.ledger
    source = (original and ledger.row_of(original)) or ledger.row_of(token)
    if source is None:
        return _cluster_row(ledger.record, token)
    if not source.node:  # It was pruned, and so its clone is refused.
        return source
    if source.id not in ledger.record.tokens:
        for machine in ledger.record.members(source.datacenter, source.node):
            return token_row(machine, "", token.secret_id, token.accessor_id)
    return replace(source, id=token_hash(token.secret_id), kind="", accessor_id=token.accessor_id)


def _cluster_row(record: Membership, token: ACLToken) -> ListedToken | None:
    """Returns the row for an operator's replacement of a cluster's token, so that it can be revoked, too."""
    name = token.description.removeprefix(cluster_tokens.DESCRIPTION_PREFIX)
    if token.local or name in ("", token.description) or not record.members(name):
        return None
    return cluster_tokens.new_row(
        record, datacenter=name, secret=token.secret_id, kind="", accessor_id=token.accessor_id
    )


async def before_delete(context: ServerContext, token: ACLToken | None, accessor: str = "") -> None:
    """Revokes a machine's token in the record, so that neither a restore nor the machine brings it back.

    `accessor` finds the row of a token that is lost at the moment.
    """
    ledger = context.membership.ledger
    lost = (
        listed for listed in ledger.record.tokens.values() if listed.accessor_id == accessor.lower()
    )
    listed = ledger.row_of(token) if token else next(lost, None)
    if listed is not None and context.config.agent_ca.enabled:
        now_s = context.unix_ns() // 10**9
        await context.membership.commit(
            listed, Revocation(Revoked.TOKEN, listed.id, now_s, "deleted")
        )


def token_of(context: ServerContext, listed: ListedToken) -> ACLToken | None:
    """Returns the stored token that has both the accessor and the secret of an entry in the record.

    Any server may add an entry, so its accessor may be malformed, or that of another token.
    """
    if not is_uuid(listed.accessor_id):
        return None
    token = context.store.acl.token_by_accessor(listed.accessor_id).value
    return token if token and token_hash(token.secret_id) == listed.id else None


async def return_lost(context: ServerContext, is_lost: Callable[[str], bool], token: str) -> bool:
    """Offers the primary the valid tokens of machines whose accessors it lacks. Returns True if it took any.

    Deleting them would interrupt DNS, and might stop the gateway through which machines reach the primary.
    """
    ledger = context.membership.ledger
    if context.is_branch or not ledger.record.tokens:
        return False
    lost = (entry for entry in ledger.record.tokens.values() if is_lost(entry.accessor_id))
    stored = (token_of(context, entry) for entry in lost)
    secrets = [row.secret_id for row in stored if row and ledger.restorable(row.secret_id)]
    requests = [LostTokens(token, secrets=tuple(some)) for some in batched(secrets, RETURNED_MAX)]
    try:
        taken = [
            await context.call(methods.MACHINES_RETURN_TOKENS, request) for request in requests
        ]
    except UnknownMethodError:
        return False
    return any(taken)


async def follow_record(context: ServerContext, resolver: TokenResolver) -> None:
    """Drops this server's resolved tokens whenever the record changes, until it is cancelled."""
    while True:
        record = context.membership.current
        resolver.forget_all()
        while context.membership.current is record:
            await context.membership.next_change(record)
