"""Evaluates a list of tokens, or only its additions for a secondary that has the rest (ADR 67)."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import UNSET

from proconsul.domain.acl.requests import ACLTokenListRequest, ACLTokenListResponse
from proconsul.domain.acl.types import ACLToken, ACLTokenListStub
from proconsul.state.acl_queries import AclQueries
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, map_rows


def list_tokens(
    acl: AclQueries,
    request: ACLTokenListRequest,
    rows: Callable[[], Steps[QueryResult[list[ACLToken]]]],
    shown: Callable[[ACLToken], ACLTokenListStub | None],
) -> Steps[QueryResult[ACLTokenListResponse]]:
    """Returns the response. `rows` reads the full list in its first step, and `shown` may hide a token."""
    cursor = UNSET if request.added_since is UNSET else acl.token_cursor()
    if request.added_since:
        index, added, watch = acl.tokens_added(request.added_since)
        if added is None:
            return QueryResult(index, ACLTokenListResponse(cursor=""), watch)
        found = [token for token in added if not token.local]
    else:
        index, found, watch = yield from rows()
    stubs = list(filter(None, (yield from map_rows(found, shown))))
    return QueryResult(index, ACLTokenListResponse(tokens=stubs, cursor=cursor), watch)
