"""Replaces the real secrets that prepared queries captured before their datacenter was confined."""

from copy import replace

from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.log.messages import MessageType
from proconsul.domain.queries.types import UPDATE, PreparedQueryRequest
from proconsul.rpc.blocking import next_change
from proconsul.server.context import ServerContext


async def derive_captured_tokens(context: ServerContext) -> None:
    """A leader routine. It changes a query once replication has brought the derived form of its token."""
    membership = context.membership
    while not context.is_branch:
        await membership.next_change(membership.current)
    while True:
        watch = context.store.acl.changes()
        for query in context.store.queries.all().value:
            await _derive(context, query.id)
        await next_change((watch,))


async def _derive(context: ServerContext, query_id: str) -> None:
    if (query := context.store.queries.get(query_id).value) is None or not is_uuid(query.token):
        return
    incarnation = context.membership.roles.incarnation(context.datacenter)
    derived = derive_secret(query.token, context.datacenter, incarnation)
    if context.store.acl.token_by_secret(derived).value:
        request = PreparedQueryRequest(op=UPDATE, query=replace(query, token=derived))
        await context.apply(MessageType.PREPARED_QUERY, request)
