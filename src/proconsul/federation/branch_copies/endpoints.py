"""`Branch.*`: the reads by which a branch replicates, with its certificate as the only credential.

They are separate from the reads of full members, so that no option of a request can widen what they return.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD, announced_by
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.branch_config.entries import claim_placeholders, entry_for, intention_for
from proconsul.domain.branch_config.readable import readable_entries, readable_intention
from proconsul.domain.errors import AclDisabledError, PermissionDeniedError
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.mesh.config_entries.messages import IndexedGenericConfigEntries
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.options import DCSpecificRequest, QueryOptions
from proconsul.federation.branch_copies.captured_tokens import derive_captured_tokens
from proconsul.federation.branch_copies.token_lists import BranchTokenList, list_for_branches
from proconsul.reads.query_cache import QueryCache
from proconsul.rpc import methods
from proconsul.rpc.methods.branches import ServerGeneration
from proconsul.rpc.methods.operator import RaftStatsRequest
from proconsul.rpc.table import Call, Cost, Empty, Endpoint, ResultT
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.server.context import ServerContext
from proconsul.server.reads import read, scan, with_meta
from proconsul.server.subsystem import Subsystem
from proconsul.state.table import POLICIES, ROLES, TOKENS
from proconsul.state.watch import QueryResult
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.steps import Steps, map_rows


class BranchCopies:
    """Serves each branch its view of the shared data. It calls `on_list(branch, kind)` for each list."""

    def __init__(self, context: ServerContext, on_list: Callable[[str, RowKind], None]) -> None:
        self._context = context
        self._on_list = on_list
        self._store = context.store
        self._acl = context.store.acl
        self._cache = QueryCache(context.store)

    async def anonymous(self, request: r.ACLTokenGetRequest, call: Call) -> r.ACLTokenResponse:
        """Returns the anonymous token whatever the request names, so that a branch cannot test secrets."""
        view = self._view(call)
        return await read(
            self._context,
            request,
            partial(self._acl.token_by_secret, ANONYMOUS_SECRET),
            lambda token: r.ACLTokenResponse(token=token and view.token(token)),
        )

    async def token_list(
        self, request: r.ACLTokenListRequest, call: Call
    ) -> r.ACLTokenListResponse:
        """Waits for a change of global tokens, so that local logins cost the branches nothing."""
        context = self._context
        self._on_list(self._view(call).branch, RowKind.TOKENS)  # `_view` refuses other callers.

        def list_all(_filter: object) -> Steps[QueryResult[BranchTokenList]]:
            return list_for_branches(self._acl, context.membership.ledger, context.unix_ns())

        shared = partial(self._cache.get, "tokens", QueryOptions(), NOBODY, list_all)
        listed = await scan(context, request, shared, until_changed=True)
        stubs = await run_steps(listed.stubs(self._view(call)))
        return with_meta(context, r.ACLTokenListResponse(tokens=stubs), listed.index)

    async def tokens(
        self, request: r.ACLTokenBatchGetRequest, call: Call
    ) -> r.ACLTokenBatchResponse:
        return await self._acl_rows(
            request,
            call,
            rows=partial(self._acl.by_ids, TOKENS, request.accessor_ids or ()),
            copy=BranchAcls.token,
            build=lambda tokens: r.ACLTokenBatchResponse(tokens=tokens),
        )

    async def policy_list(
        self, request: r.ACLPolicyListRequest, call: Call
    ) -> r.ACLPolicyListResponse:
        self._on_list(self._branch(call), RowKind.POLICIES)
        return await self._acl_rows(
            request,
            call,
            rows=partial(self._acl.all, POLICIES),
            copy=lambda view, row: view.policy(row) and t.stub_of(row, t.ACLPolicyListStub),
            build=lambda stubs: r.ACLPolicyListResponse(policies=stubs),
        )

    async def policies(
        self, request: r.ACLPolicyBatchGetRequest, call: Call
    ) -> r.ACLPolicyBatchResponse:
        return await self._acl_rows(
            request,
            call,
            rows=partial(self._acl.by_ids, POLICIES, request.policy_ids or ()),
            copy=BranchAcls.policy,
            build=lambda policies: r.ACLPolicyBatchResponse(policies=policies),
        )

    async def roles(self, request: r.ACLRoleListRequest, call: Call) -> r.ACLRoleListResponse:
        self._on_list(self._branch(call), RowKind.ROLES)
        return await self._acl_rows(
            request,
            call,
            rows=partial(self._acl.all, ROLES),
            copy=BranchAcls.role,
            build=lambda roles: r.ACLRoleListResponse(roles=roles),
        )

    async def config_entries(
        self, request: DCSpecificRequest, call: Call
    ) -> IndexedGenericConfigEntries:
        """Returns the branch's copies of the entries of the requested kinds."""
        branch = self._branch(call)
        self._on_list(branch, RowKind.ENTRIES)
        known = announced_by(request.capabilities or "")

        def query() -> Steps[QueryResult[IndexedGenericConfigEntries]]:
            index, entries, watch = self._store.config_entries.all()
            named = [entry for entry in entries if entry.KIND in kinds]
            copies = tuple((yield from self._entry_copies(named, branch, known)))
            copies += tuple(claim_placeholders(named))
            return QueryResult(index, IndexedGenericConfigEntries(entries=copies), watch)

        kinds = set(request.kinds or ())
        return await scan(self._context, request, lambda: run_steps(query()), until_changed=True)

    async def intentions(self, request: DCSpecificRequest, call: Call) -> ixn.IndexedIntentions:
        branch = self._branch(call)
        self._on_list(branch, RowKind.INTENTIONS)
        known = announced_by(request.capabilities or "")

        def copy(row: ixn.Intention) -> ixn.Intention:
            return intention_for(readable_intention(row, known))

        def query() -> Steps[QueryResult[ixn.IndexedIntentions]]:
            index, stored, watch = self._store.intentions.stored()
            response = ixn.IndexedIntentions(
                data_origin=ixn.ORIGIN_ENTRIES if self._store.intentions.is_migrated else UNSET,
                intentions=(yield from _copies(stored.rows, copy)),
                entries=(yield from self._entry_copies(stored.entries, branch, known)),
            )
            return QueryResult(index, response, watch)

        return await scan(self._context, request, lambda: run_steps(query()))

    async def generation(self, _request: Empty, call: Call) -> ServerGeneration:
        self._branch(call)
        stats = await self._context.call(methods.STATUS_RAFT_STATS, RaftStatsRequest(report=True))
        return ServerGeneration.of(stats.report or None)

    def _entry_copies(self, entries: Any, branch: str, known: Capability) -> Steps[list[Any]]:
        branches = self._context.membership.roles.branches
        copies = yield from _copies(entries, partial(entry_for, branch=branch, branches=branches))
        if known == THIS_BUILD.capabilities:
            return copies
        return (yield from readable_entries(copies, known))

    def _acl_rows(
        self,
        request: QueryOptions,
        call: Call,
        *,
        rows: Callable[[], Steps[QueryResult[list[Any]]]],
        copy: Callable[[BranchAcls, Any], object],
        build: Callable[[list[Any]], ResultT],
    ) -> Awaitable[ResultT]:
        def query() -> Steps[QueryResult[ResultT]]:
            view = self._view(call)
            index, found, watch = yield from rows()
            copies = yield from _copies(found, partial(copy, view))
            return QueryResult(index, build(copies), watch)

        return scan(self._context, request, lambda: run_steps(query()))

    def _view(self, call: Call) -> BranchAcls:
        branch = self._branch(call)
        if not self._context.config.acl.enabled:
            raise AclDisabledError
        return BranchAcls(self._acl, self._context.membership.ledger, branch)

    def _branch(self, call: Call) -> str:
        if not call.branch or self._context.is_branch:
            raise PermissionDeniedError("only a branch may call this, and only at a full member")
        return call.branch


def _copies(rows: Any, copy: Callable[[Any], object]) -> Steps[list[Any]]:
    return list(filter(None, (yield from map_rows(rows, copy))))


def branch_copies(context: ServerContext, on_list: Callable[[str, RowKind], None]) -> Subsystem:
    """Returns the subsystem with the methods `Branch.*`."""
    copies = BranchCopies(context, on_list)
    return Subsystem(
        [
            Endpoint(methods.BRANCH_ANONYMOUS_TOKEN, Cost.POINT, copies.anonymous),
            Endpoint(methods.BRANCH_TOKEN_LIST, Cost.ROWS, copies.token_list),
            Endpoint(methods.BRANCH_TOKENS, Cost.ROWS, copies.tokens),
            Endpoint(methods.BRANCH_POLICY_LIST, Cost.ROWS, copies.policy_list),
            Endpoint(methods.BRANCH_POLICIES, Cost.ROWS, copies.policies),
            Endpoint(methods.BRANCH_ROLES, Cost.ROWS, copies.roles),
            Endpoint(methods.BRANCH_CONFIG_ENTRIES, Cost.ROWS, copies.config_entries),
            Endpoint(methods.BRANCH_INTENTIONS, Cost.ROWS, copies.intentions),
            Endpoint(methods.BRANCH_GENERATION, Cost.POINT, copies.generation),
        ],
        secondary_routines={"captured-tokens": partial(derive_captured_tokens, context)},
    )
