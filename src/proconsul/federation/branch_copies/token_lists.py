"""Lists the tokens for many branches, after one pass over the table for all of them.

Except for its secret, a token has the same copy in all branches that it does not name.
"""

from __future__ import annotations

from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from proconsul.domain.acl import types as t
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.options import QueryMeta
from proconsul.federation.sync.branch_rows import UNNAMED
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.state.acl_queries import AclQueries
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, map_rows


class _Row(NamedTuple):
    token: t.ACLToken
    scopes: set[str]
    elsewhere: t.ACLTokenListStub | None
    """Its copy outside of `scopes`, if it has one."""


class BranchTokenList(QueryMeta, frozen=True):
    """The global tokens that have not expired."""

    rows: tuple[_Row, ...] = ()
    links_index: int = 0
    """The last change of a policy or role. It makes the list differ whenever a branch's stubs may differ."""

    def stubs(self, view: BranchAcls) -> Steps[list[t.ACLTokenListStub]]:
        """Returns the stubs of the copies that `view.token` gives, in the order of their accessors."""

        def stub(row: _Row) -> t.ACLTokenListStub | None:
            if view.branch in row.scopes:
                return _stub(view.token(row.token))
            if row.elsewhere is None:
                return None
            return replace(row.elsewhere, secret_id=view.derive(row.token.secret_id))

        return list(filter(None, (yield from map_rows(self.rows, stub))))


def list_for_branches(
    acl: AclQueries, ledger: TokenLedger, now_ns: int
) -> Steps[QueryResult[BranchTokenList]]:
    """Evaluates the part of the list that all branches share. `now_ns` is Unix time."""
    view = BranchAcls(acl, ledger, UNNAMED)

    def row(token: t.ACLToken) -> _Row | None:
        if token.is_expired(now_ns):
            return None
        return _Row(token, view.scopes(token), _stub(view.token(token)))

    links_index = acl.last_change_of_links()
    index, tokens, watch = yield from acl.tokens(local=False, global_=True)
    # The state sorts tokens by their secrets, and that order would reveal their first digits.
    tokens.sort(key=attrgetter("accessor_id"))
    rows = tuple(filter(None, (yield from map_rows(tokens, row))))
    return QueryResult(index, BranchTokenList(rows=rows, links_index=links_index), watch)


def _stub(copy: t.ACLToken | None) -> t.ACLTokenListStub | None:
    return t.stub_of(copy, t.ACLTokenListStub) if copy else None
