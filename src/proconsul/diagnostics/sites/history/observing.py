"""Decides which RPCs enter the history, and notes their authors and the rows that they change.

It wraps their handlers, so only the server that makes a change records it. The handlers of all other
methods stay as they are.

Keys, the catalog and logins are not recorded here. A sign-in is noted where its token is issued, and a change
of the membership where it is committed. Rows that are deleted together with another, such as the tokens of an
auth method, may have no entries. Changes of the mesh's CA settings and of peerings have none.

See docs/design/diagnosis.md.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from proconsul.acl.resolver import TokenResolver
from proconsul.diagnostics.sites.history.rows import (
    RowKey,
    keys_of_request,
    keys_of_response,
    row_of,
)
from proconsul.domain import errors
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.enrolment.invitations import ID_CHARS, RedeemRequest, hash_secret
from proconsul.domain.error_decoder import remote_error
from proconsul.enrolment.invitations import INVITATIONS
from proconsul.rpc import methods as m
from proconsul.rpc.routing.outcome import error_for_caller
from proconsul.rpc.table import Call, Endpoint, Method
from proconsul.server.context import ServerContext
from proconsul.server.writes.change_queue import PendingChange, RowVersions, current_change
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError

type Handler = Callable[[Any, Call], Awaitable[Any]]

_ENTRIES = (
    m.CONFIG_ENTRY_APPLY, m.CONFIG_ENTRY_DELETE, m.CONFIG_ENTRY_TRANSACT, m.INTENTION_APPLY,
    m.FEDERATION_REPEAT_DELETIONS,
)  # fmt: skip
_ACLS = (
    m.ACL_TOKEN_SET, m.ACL_TOKEN_CLONE, m.ACL_TOKEN_DELETE, m.ACL_POLICY_SET, m.ACL_POLICY_DELETE,
    m.ACL_ROLE_SET, m.ACL_ROLE_DELETE, m.ACL_BINDING_RULE_SET, m.ACL_BINDING_RULE_DELETE,
    m.ACL_AUTH_METHOD_SET, m.ACL_AUTH_METHOD_DELETE, m.ACL_BOOTSTRAP_TOKENS, m.ACL_BOOTSTRAP, m.ACL_APPLY,
    m.PEOPLE_ADD,
)  # fmt: skip
_MEMBERSHIP = (
    m.INVITATION_CREATE, m.INVITATION_REDEEM, m.INVITATION_REVOKE, m.MACHINES_GRANT, m.MACHINES_REVOKE,
    m.FEDERATION_PROMOTE, m.FEDERATION_REMOVE, m.FEDERATION_RELAYS, m.FEDERATION_CONFINE, m.AGENT_CA_ROTATE,
    m.PEOPLE_REMOVE, m.PEOPLE_RESTRICT, m.PEOPLE_SET_SSH_ACCESS,
)  # fmt: skip
_OF_PEOPLE: dict[Method, str] = {
    m.ACL_LOGOUT: c.SIGN_INS,
    m.CONNECT_CA_SIGN: c.CALLS,
    m.FEDERATION_REPORT_DIAL: c.CALLS,
}
"""These are routine for workloads, and are recorded only for people."""
POOLS: dict[Method, str] = {
    **dict.fromkeys(_ENTRIES, c.CONFIGURATION),
    **dict.fromkeys(_ACLS, c.ACLS),
    **dict.fromkeys(_MEMBERSHIP, c.MEMBERSHIP),
    **_OF_PEOPLE,
    m.AGENT_CA_SIGN_INTERMEDIATE: c.AUTOMATIC,
}
"""The recorded methods."""

STRANGER = "a machine without a valid invitation"
PERSON_REFUSAL_PAUSE_S = 60.0
MACHINE_REFUSAL_PAUSE_S = 600.0
"""A refused machine may try again for ever, and each entry costs a write to the disk."""


class ChangeObserver:
    """Wraps the handlers of the recorded methods, and queues their calls in `context.changes`."""

    def __init__(self, context: ServerContext, tokens: TokenResolver) -> None:
        self._context = context
        self._tokens = tokens
        self._clock = asyncio.get_running_loop().time
        self._in_flight: dict[int, tuple[PendingChange, set[RowKey]]] = {}
        self._paused_until: dict[tuple[str, str], float] = {}
        """The authors and actions whose refusals are not recorded for a while."""

    def observe(self, endpoint: Endpoint) -> Endpoint:
        """Makes an endpoint record its calls, if its method is in `POOLS`."""
        method = endpoint.method
        handler = endpoint.handler

        def observed(request: Any, call: Call) -> Awaitable[Any]:
            token = self._token(request)
            is_routine = method in _OF_PEOPLE and not (token and person_of(token))
            if is_routine or getattr(request, "dry_run", False):
                return handler(request, call)
            change = PendingChange(POOLS[method], method.name, method, request, token=token)
            return self._handle(method, change, handler, call)

        if method in POOLS:
            endpoint.handler = observed
        return endpoint

    def _token(self, request: Any) -> ACLToken | None:
        """Returns the request's token. Call it before the write, which may delete that token."""
        if not (self._tokens.settings.enabled and hasattr(request, "token")):
            return None
        return self._tokens.peek(request.token or ANONYMOUS_SECRET)[1]

    async def _handle(
        self, method: Method, change: PendingChange, handler: Handler, call: Call
    ) -> Any:
        store = self._context.store
        keys = keys_of_request(store, change.request)
        before = {key: row_of(store, key) for key in keys}
        self._in_flight[id(change)] = change, set(keys)
        outer = current_change.set(change)
        try:
            change.response = await handler(change.request, call)
        except (ProconsulError, TimeoutError) as error:
            change.error = str(error_for_caller(method, error))
            raise
        except BaseException:
            change.error = str(errors.OutcomeUnknownError("the write was interrupted"))
            raise
        finally:
            current_change.reset(outer)
            del self._in_flight[id(change)]
            if change.pool in (c.CONFIGURATION, c.ACLS):
                self._compare(change, before)
            self._finish(change, call.branch)
        return change.response

    def _compare(self, change: PendingChange, before: dict[RowKey, Any]) -> None:
        """Notes the rows as they are now. Writes are not serialised, so it also notes which ones overlap."""
        keys = dict.fromkeys((*before, *keys_of_response(change.request, change.response)))
        store = self._context.store
        change.rows = [RowVersions(key[0], before.get(key), row_of(store, key)) for key in keys]
        if change.error is None:
            for other, its_keys in self._in_flight.values():
                if not its_keys.isdisjoint(keys):
                    other.is_concurrent = True
                    change.is_concurrent = True

    def _finish(self, change: PendingChange, branch: str) -> None:
        """Queues an event that has had an effect or may have had one, and a limited number of refusals."""
        change.has_ended = True
        error = None if change.error is None else remote_error(change.error)
        is_wanted = error is None or isinstance(error, errors.OutcomeUnknownError)
        if change.method is m.INVITATION_REDEEM:
            change.sender = self._applicant(change.request)
        if change.pool == c.AUTOMATIC:
            change.sender = f"the servers of {branch or 'another datacenter'}"
            is_wanted = False
        elif isinstance(error, errors.PermissionDeniedError | errors.EnrolmentRefusedError):
            change.pool = c.REFUSALS
            is_wanted = self._admits_refusal(change, branch)
        if branch:
            change.pool = c.BRANCH_POOL_PREFIX + branch
        if is_wanted or change.membership:
            self._context.changes.put(change)

    def _applicant(self, request: RedeemRequest) -> str:
        invitation_id = hash_secret(request.secret)[:ID_CHARS]
        with suppress(ProconsulError):
            if self._context.store.metadata.get(INVITATIONS, invitation_id).value:
                return f"the holder of the invitation {invitation_id}"
        return STRANGER

    def _admits_refusal(self, change: PendingChange, branch: str) -> bool:
        """Returns True for a refused person or enrolment, unless the same was recorded a moment ago.

        All strangers count as one author, so they cause one entry in ten minutes, whatever they send.
        """
        person = person_of(change.token) if change.token else ""
        key = person or f"{change.sender}@{branch}", change.action
        now = self._clock()
        if not (person or change.sender) or self._paused_until.get(key, now) > now:
            return False
        pause_s = PERSON_REFUSAL_PAUSE_S if person else MACHINE_REFUSAL_PAUSE_S
        self._paused_until = {row: end for row, end in self._paused_until.items() if end > now}
        self._paused_until[key] = now + pause_s
        return True
