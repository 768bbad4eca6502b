"""Answers one read of a group: it blocks, collects what each member contributes, and adds the metadata.

`federation.groups.endpoints` says how the rows of each method are merged.

The last known rows of a silent member depend on the ACL rows of their token. Each request compares the token,
its roles and all their policies with those that fetched the rows. The local authorizer would not do, since a
policy may be valid only in the silent member. A token that cannot be verified gets no last known rows.

A member that has not yet learned of a revocation responds with the old permissions. If it falls silent in
that moment, those rows become the last known ones.
"""

import asyncio
from collections.abc import Callable, Hashable, Mapping
from copy import replace
from functools import partial
from typing import Any

from msgspec import UNSET, structs

from proconsul.acl.remote_rows import AclRemoteError
from proconsul.acl.resolver import TokenResolver
from proconsul.domain.base import encode
from proconsul.domain.errors import AccessDeniedError, DatacenterNotAvailableError
from proconsul.domain.options import QueryMeta
from proconsul.federation.groups.follower import MemberRoutes
from proconsul.federation.groups.rows import (
    Contribution,
    GroupSubject,
    MemberRows,
    listed_rows,
    member_rows,
    reason_of,
)
from proconsul.federation.groups.views import Grants, GroupMember, GroupView, GroupViews
from proconsul.reads.query_cache import REQUEST_BYTES_MAX
from proconsul.rpc.blocking import wait_s
from proconsul.rpc.forward import Forwarding
from proconsul.runtime.scheduler import FairSemaphore, run_steps
from proconsul.runtime.scope import run_concurrently
from proconsul.runtime.single_flight import SingleFlight
from proconsul.runtime.sweeper import Sweeper
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.listing import some_names
from proconsul.util.steps import Steps

UNKNOWN_INDEX_S = 0.5
"""How long a query waits if its index is above the view's, and so from another server or process. A client
that alternates between two servers, or never lowers its index, would otherwise spin."""
MERGED_S = 5.0
"""How long a response is shared. Coordinates change the order of `near` without a new index."""
MERGED_MAX = 512
MERGED_ROWS_MAX = 250_000
"""The limits for the responses that equal requests share, and for their rows together."""
CONSISTENT_MAX = 256
CONSISTENT_OF_CLIENT_MAX = 8
"""The limits for the consistent reads in flight, each of which calls every member. Further ones wait."""

type Merge[ResultT: QueryMeta] = Callable[[list[Contribution]], Steps[ResultT]]
"""Returns the response, given the contributions in the order of the members' names."""


class GroupReads:
    """The reads of all groups on one server."""

    def __init__(
        self,
        context: ServerContext,
        routes: MemberRoutes,
        tokens: TokenResolver,
        forwarding: Forwarding,
    ) -> None:
        self._context = context
        self._routes = routes
        self._tokens = tokens
        self._forwarding = forwarding
        self.views = GroupViews(context, routes, self._grants_of)
        self._merged: dict[Hashable, SingleFlight[Any]] = {}
        self._merged_rows = 0
        self._sweeper = Sweeper(self._forget_merged)
        self._asking = FairSemaphore(CONSISTENT_MAX, of_client=CONSISTENT_OF_CLIENT_MAX)

    async def read[ResultT: QueryMeta](
        self, name: str, subject: GroupSubject, request: Any, merge: Merge[ResultT]
    ) -> ResultT:
        """Returns the merged response. Raises `ProconsulError`.

        Equal requests share one response. `name` tells apart the methods that have the same subject.
        """
        view = await self._changed_view(subject, request)
        if request.require_consistent:
            return await self._consistent(view, request, merge)
        encoded = encode(replace(request, token="", min_query_index=0, max_query_time_ns=0))
        ages_ns = _leaderless_ages_ns(view, self._context.datacenter)
        key = name, view.index, encoded  # No other view has this index, so it stands for the token.
        if (flight := self._merged.get(key)) is None:
            parts, failures = _followed(view, allow_stale=request.allow_stale)
            if failures and not parts:
                raise _unavailable(request.datacenter, failures, "no member has responded")
            flight = SingleFlight.of_steps(partial(_merged, merge, parts, failures, view.index))
            if len(encoded) <= REQUEST_BYTES_MAX:
                self._share(key, flight, sum(len(part.rows) for part in parts))
        response: ResultT = await flight
        if not (ages_ns and request.allow_stale):
            return response
        return structs.replace(response, known_leader=False, last_contact_ns=max(ages_ns))

    async def _changed_view(self, subject: GroupSubject, request: Any) -> GroupView:
        """Returns the view once its index exceeds the caller's, or the time is over."""
        context = self._context
        clock = asyncio.get_running_loop().time
        began = clock()
        current = partial(self.views.current, request.datacenter, subject, request.token)
        view = await current()
        if view.index > request.min_query_index:
            return view
        timeout_s = wait_s(request.max_query_time_ns, context.blocking_limits, context.rng)
        if view.index < request.min_query_index:
            timeout_s = min(timeout_s, UNKNOWN_INDEX_S)
        while view.index <= request.min_query_index and (left_s := began + timeout_s - clock()) > 0:
            await view.wait(left_s)
            view = await current()
        return view

    async def _consistent[ResultT: QueryMeta](
        self, view: GroupView, request: Any, merge: Merge[ResultT]
    ) -> ResultT:
        """Asks the leader of every member.

        If their rows differ from those of the view, the response gets an index that the view never has. The
        caller's next blocking query then returns soon, whether the view or the response was newer.
        """
        members = list(view.followers)
        calls = (self._ask(view.subject, member, request.token) for member in members)
        async with self._asking.slot():
            outcomes = await run_concurrently("group", calls)
        parts = []
        failures = {}
        for member, outcome in zip(members, outcomes, strict=True):
            if isinstance(outcome, Exception):
                failures[member.name] = outcome
            else:
                parts.append(_contribution(view.subject, member, outcome, None))
        if failures:
            raise _unavailable(request.datacenter, failures, "a consistent read needs every member")
        is_followed = (parts, {}) == _followed(view, allow_stale=False)
        index = view.index if is_followed else next(self.views.indexes)
        return await run_steps(_merged(merge, parts, {}, index))

    async def _ask(
        self, subject: GroupSubject, member: GroupMember, token: str
    ) -> MemberRows | Exception:
        request = replace(
            subject.request, datacenter=member.name, token=token, require_consistent=True
        )
        try:
            response = await self._routes.call(subject.method, request)
            is_branch = member.services is not None
            return await run_steps(member_rows(response, member.name, is_branch=is_branch))
        except (ProconsulError, TimeoutError) as error:
            return error

    async def _grants_of(self, token: str) -> Grants:
        """Returns the ACL rows on which a token's permissions depend, or None if they cannot be fetched.

        Other datacenters get the anonymous token or a discovery token in place of a local one, so the rows of
        these two count as well. Raises `AccessDeniedError` if the token is no longer valid.
        """
        if not self._tokens.enabled:
            return ()
        try:
            grants = [await self._tokens.linked_rows(token)]
        except AclRemoteError:
            return None
        try:
            if self._forwarding.is_local_token(token):
                lent = self._forwarding.discovery_token(token)
                grants += [await self._tokens.linked_rows(secret) for secret in ("", lent)]
        except ProconsulError:
            return None
        return tuple(grants)

    def _share(self, key: Hashable, flight: SingleFlight[Any], rows: int) -> None:
        if len(self._merged) >= MERGED_MAX or self._merged_rows > MERGED_ROWS_MAX:
            self._forget_merged()
        self._merged[key] = flight
        self._merged_rows += rows
        self._sweeper.schedule(MERGED_S)

    def _forget_merged(self) -> None:
        self._merged.clear()
        self._merged_rows = 0


def _followed(
    view: GroupView, *, allow_stale: bool
) -> tuple[list[Contribution], dict[str, Exception]]:
    """Returns the contributions of the members that have rows, and the errors of all that are not current."""
    parts = []
    failures: dict[str, Exception] = {}
    for member, follower in view.followers.items():
        failure = follower.failure or (None if allow_stale else follower.lacks_leader)
        if failure is not None:
            failures[member.name] = failure
        if follower.last is not None and (failure is None or view.keeps_rows):
            parts.append(_contribution(view.subject, member, follower.last, failure))
    return parts, failures


def _leaderless_ages_ns(view: GroupView, own_datacenter: str) -> list[int]:
    """Returns for how long members have had no leader. Clients may reject a whole response for that.

    Other branches do not count, because one of them could then make everybody's rows look too old.
    """
    return [
        follower.age_ns
        for member, follower in view.followers.items()
        if (follower.age_ns or follower.lacks_leader)
        and (member.services is None or member.name == own_datacenter)
    ]


def _contribution(
    subject: GroupSubject, member: GroupMember, found: MemberRows, failure: Exception | None
) -> Contribution:
    rows = found.rows
    if member.services is not None:
        rows = listed_rows(subject, rows, member.services)
    return Contribution(member.name, rows, found.is_filtered, failure)


def _merged[ResultT: QueryMeta](
    merge: Merge[ResultT], parts: list[Contribution], failures: Mapping[str, Exception], index: int
) -> Steps[ResultT]:
    return structs.replace(
        (yield from merge(parts)),
        index=index,
        known_leader=True,
        is_filtered=any(part.is_filtered for part in parts) or UNSET,
        missing_members=tuple(failures),
    )


def _unavailable(group: str, failures: Mapping[str, Exception], problem: str) -> ProconsulError:
    """Returns the members' own error if all of them have refused the token."""
    name, first = next(iter(failures.items()))
    if isinstance(first, AccessDeniedError) and all(
        isinstance(error, AccessDeniedError) for error in failures.values()
    ):
        return first.with_traceback(None)
    return DatacenterNotAvailableError(
        f"the group {group} has nothing current from {some_names(list(failures))}, and {problem}."
        f" The error of {name} is {reason_of(first)}"
    )
