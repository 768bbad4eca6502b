"""`Session.*` (agent/consul/session_endpoint.go)."""

from collections.abc import Callable
from copy import replace

from proconsul.acl.filtering import AclFilter, require
from proconsul.domain import options as o
from proconsul.domain.kv import session as s
from proconsul.domain.log.messages import MessageType
from proconsul.raft.errors import ApplyTimeout
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.catalog.write_permissions import authorize_session_checks
from proconsul.server.context import ServerContext, new_id
from proconsul.server.reads import RequestError, Scanner, read, refuse, select_rows, with_meta
from proconsul.server.sessions.timers import SessionTimers
from proconsul.server.subsystem import Subsystem
from proconsul.state.watch import QueryResult
from proconsul.util.goduration import format_duration_ns, parse_duration_ns
from proconsul.util.goquote import go_quote

TTL_NS_MAX = 24 * 3600 * 1_000_000_000

TTL_S_MIN = 10.0
"""It applies unless `session_ttl_min` is set."""


class Sessions:
    """Sessions and their renewal."""

    def __init__(self, context: ServerContext, timers: SessionTimers) -> None:
        self._context = context
        self._timers = timers
        self._ttl_ns_min = int((context.config.session_ttl_min_s or TTL_S_MIN) * 1e9)
        self._scanner = Scanner(context)

    async def apply(self, request: s.SessionRequest, call: Call) -> str:
        session = request.session
        match request.op:
            case s.SESSION_DESTROY:
                if problem := s.id_problem(session.id):
                    with_acls = not call.authorizer.is_unrestricted()
                    raise RequestError(
                        f"Session lookup failed: {problem}" if with_acls else problem.reason
                    )
                existing = self._context.store.sessions.get(session.id).value
                if existing is None:
                    return ""
                require(call.authorizer.session_write(existing.node), "session:write")
                session = existing
            case s.SESSION_CREATE:
                call.authorizer.require("session:write", session.node)
                await authorize_session_checks(request, call.authorizer, self._context)
                request = replace(request, session=self._completed(session))
            case _:
                raise RequestError(f"Invalid session operation {go_quote(request.op)}")
        try:
            result = await self._context.apply(MessageType.SESSION, request)
        except ApplyTimeout:
            if request.op == s.SESSION_CREATE:
                self._timers.reset(request.session)  # the command may still be committed
            raise
        if request.op == s.SESSION_CREATE:
            self._timers.reset(request.session)
        else:
            self._timers.clear(session.id)
        return result if isinstance(result, str) else ""

    def _completed(self, session: s.Session) -> s.Session:
        """Returns the session with its defaults and a new ID. All servers have to apply the same ID."""
        behavior = session.behavior or s.BEHAVIOR_RELEASE
        if behavior not in {s.BEHAVIOR_RELEASE, s.BEHAVIOR_DELETE}:
            raise RequestError(f"Invalid Behavior setting '{behavior}'")
        if session.ttl:
            try:
                ttl_ns = parse_duration_ns(session.ttl)
            except ValueError as error:
                raise RequestError(f"Session TTL '{session.ttl}' invalid: {error}") from None
            if ttl_ns and not self._ttl_ns_min <= ttl_ns <= TTL_NS_MAX:
                raise RequestError(
                    f"Invalid Session TTL '{ttl_ns}', must be between "
                    f"[{format_duration_ns(self._ttl_ns_min)}={format_duration_ns(TTL_NS_MAX)}]"
                )
        session_id = new_id(lambda new: self._context.store.sessions.get(new).value is not None)
        return replace(session, behavior=behavior, id=session_id)

    async def get(self, request: s.SessionSpecificRequest, call: Call) -> s.IndexedSessions:
        session_id = request.session_id or request.session
        refuse(s.id_problem(session_id))
        return await read(
            self._context,
            request,
            lambda: self._context.store.sessions.get(session_id),
            lambda row: _allowed(row, AclFilter(call.authorizer, request.token)),
            until_changed=True,
        )

    async def every(self, request: s.SessionSpecificRequest, call: Call) -> s.IndexedSessions:
        sessions = self._context.store.sessions
        return await self._scan(
            "List", request, call, lambda readable: sessions.all(readable=readable)
        )

    async def node_sessions(self, request: o.NodeSpecificRequest, call: Call) -> s.IndexedSessions:
        sessions = self._context.store.sessions
        return await self._scan(
            "NodeSessions",
            request,
            call,
            lambda readable: sessions.of_node(request.node, readable=readable),
        )

    async def _scan(
        self,
        method: str,
        request: o.QueryOptions,
        call: Call,
        rows: Callable[[bool], QueryResult[list[s.Session]]],
    ) -> s.IndexedSessions:
        authorizer = call.authorizer
        query = select_rows(
            fetch=lambda acl: rows(acl.reports or authorizer.session_read_any()),
            visible=lambda row: authorizer.session_read(row.node),
            resources=("session",),
            build=lambda shown: s.IndexedSessions(sessions=shown or None),
        )
        return await self._scanner.scan(method, request, call, query)

    async def renew(self, request: s.SessionSpecificRequest, call: Call) -> s.IndexedSessions:
        session_id = request.session_id or request.session
        refuse(s.id_problem(session_id))
        found = self._context.store.sessions.get(session_id)
        response = with_meta(self._context, s.IndexedSessions(), found.index)
        if found.value is None:
            return response
        require(call.authorizer.session_write(found.value.node), "session:write")
        self._timers.reset(found.value)
        return replace(response, sessions=[found.value])


def _of_somebody(request: s.SessionRequest) -> s.SessionRequest:
    """Refuses this before the token is checked, as Consul does."""
    if not request.session.id and request.op == s.SESSION_DESTROY:
        raise RequestError("Must provide ID")
    if not request.session.node and request.op == s.SESSION_CREATE:
        raise RequestError("Must provide Node")
    return request


def _allowed(row: s.Session | None, acl: AclFilter) -> s.IndexedSessions:
    shown = [row] if row is not None and acl.note(acl.authorizer.session_read(row.node)) else None
    return s.IndexedSessions(sessions=shown, is_filtered=acl.is_filtered)


def sessions(context: ServerContext, holds_renewals: Callable[[], bool]) -> Subsystem:
    """All of `Session`, and the leader's timers. No session expires while `holds_renewals()` is true."""
    timers = SessionTimers(context, holds_renewals)
    sessions = Sessions(context, timers)
    endpoints = [
        Endpoint(
            methods.SESSION_APPLY,
            Cost.WRITE,
            context.writers.with_limit(sessions.apply),
            _of_somebody,
        ),
        Endpoint(methods.SESSION_GET, Cost.POINT, sessions.get),
        Endpoint(methods.SESSION_LIST, Cost.ROWS, sessions.every),
        Endpoint(methods.SESSION_NODE_SESSIONS, Cost.ROWS, sessions.node_sessions),
        Endpoint(methods.SESSION_RENEW, Cost.POINT, sessions.renew),
    ]
    return Subsystem(endpoints, leader_routines={"sessions": timers.run})
