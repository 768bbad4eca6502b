"""`/v1/session/` (`agent/session_endpoint.go`)."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.catalog.types import (
    CONSUL_SERVICE,
    CRITICAL,
    SERF_CHECK_ID,
)
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.fields import declared_fields
from proconsul.domain.golang.parse import parse_json
from proconsul.domain.kv.session import (
    BEHAVIOR_RELEASE,
    SESSION_CREATE,
    SESSION_DESTROY,
    IndexedSessions,
    Session,
    SessionRequest,
    SessionSpecificRequest,
)
from proconsul.domain.mesh.config_entries.datacenter_group import not_a_datacenter
from proconsul.domain.options import NodeSpecificRequest, QueryOptions, ServiceSpecificRequest
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request, decode_errors
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.unsupported import explain_field

LOCK_DELAY_NS = 15_000_000_000
_LOW_DELAY = 1000
"""Lower lock delays are taken as seconds."""
_SECOND_NS = 1_000_000_000
_FIELDS = declared_fields(Session)
_NAMES = {field.encode_name.lower() for field in _FIELDS}


async def create(api: HttpApi, req: ApiRequest) -> Response:
    """Creates a session, which by default lasts while this node is alive.

    Another datacenter does not have this node, or has a different one of the same name.
    """
    write = api.write_options(req)
    is_remote = write["datacenter"] != api.config.datacenter
    session = Session(
        node="" if is_remote else api.config.node_name,
        node_checks=[SERF_CHECK_ID],
        checks=[SERF_CHECK_ID],
        lock_delay_ns=LOCK_DELAY_NS,
        behavior=BEHAVIOR_RELEASE,
    )
    if req.request.body:
        session = await api.decode(partial(_merge, session), req.request.body)
    if is_remote and not session.node:
        session = await _held_by_ttl(api, session, write)
    request = SessionRequest(op=SESSION_CREATE, session=_checks_fixed(session), **write)
    return api.json(req, WrittenID(await api.agent.rpc(methods.SESSION_APPLY, request)))


async def _held_by_ttl(api: HttpApi, session: Session, where: dict[str, Any]) -> Session:
    """Assigns a session without a node to one of the datacenter's servers, without its checks.

    Every session needs a node of its datacenter. Here only the TTL tells if the owner is alive.
    """
    query = ServiceSpecificRequest(service_name=CONSUL_SERVICE, **where)
    found = await api.agent.rpc(methods.HEALTH_SERVICE_NODES, query)
    if found.is_of_group:
        raise not_a_datacenter(where["datacenter"])
    checks = {*(session.checks or ()), *(session.node_checks or ())} - {SERF_CHECK_ID}
    if checks or session.service_checks or not session.ttl:
        raise bad_request(
            f'A session in datacenter {where["datacenter"]!r} needs a "Node" that is registered '
            'there, or a "TTL" and no checks'
        )
    healthy = [
        row.node.node
        for row in found.nodes or ()
        if all(check.status != CRITICAL for check in row.checks or ())
    ]
    if not healthy:
        raise bad_request(
            f"No healthy server of datacenter {where['datacenter']!r} is visible to this token: "
            'give a "Node" that is registered there'
        )
    return replace(session, node=min(healthy), checks=[])


def _merge(session: Session, body: bytes) -> Session:
    """Returns the session with the fields of the body. Unknown fields are ignored, as in Consul."""
    with decode_errors("Request decode failed"):
        value = parse_json(body)
        if isinstance(value, dict):
            value = {k: v for k, v in value.items() if k.lower() in _NAMES or explain_field(k)}
        given = decode_struct(value, Session)
    names = {k.lower() for k, v in (value or {}).items() if v is not None}
    changes = {
        field.name: getattr(given, field.name)
        for field in _FIELDS
        if field.encode_name.lower() in names
    }
    # Null empties the lists of checks. All other fields keep their defaults.
    nulls = {k.lower() for k, v in (value or {}).items() if v is None}
    changes.update({n: None for n in ("node_checks", "checks") if n.replace("_", "") in nulls})
    if changes.get("lock_delay_ns", _LOW_DELAY) < _LOW_DELAY:
        changes["lock_delay_ns"] *= _SECOND_NS
    return replace(session, **changes)


def _checks_fixed(session: Session) -> Session:
    """Returns the session with one of its two fields for checks.

    `Checks` is the older field. If it is empty, the session has no checks at all.
    """
    if not session.checks:
        return replace(session, node_checks=[])
    if session.checks == [SERF_CHECK_ID] or not session.node_checks:
        return replace(session, checks=None)
    return session


async def destroy(api: HttpApi, req: ApiRequest) -> Response:
    """Ends a session, and releases or deletes its keys."""
    session = Session(id=req.required_rest("Missing session"))
    request = SessionRequest(op=SESSION_DESTROY, session=session, **api.write_options(req))
    await api.agent.rpc(methods.SESSION_APPLY, request)
    return api.json(req, True)


async def renew(api: HttpApi, req: ApiRequest) -> Response:
    """Restarts the TTL of a session."""
    request = _specific(api, req)
    out = await api.agent.rpc(methods.SESSION_RENEW, request)
    if out.sessions is None:
        raise HttpError(404, f"Session id '{request.session_id}' not found")
    return api.json(req, [json_struct(session) for session in out.sessions])


def info(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns a list with one session, or an empty one."""
    return _listed(api, req, methods.SESSION_GET, _specific(api, req))


def every(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists all sessions."""
    request = SessionSpecificRequest(**query_options(req, api.config))
    return _listed(api, req, methods.SESSION_LIST, request)


def node(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the sessions of a node."""
    options = query_options(req, api.config)
    request = NodeSpecificRequest(node=req.required_rest("Missing node name"), **options)
    return _listed(api, req, methods.SESSION_NODE_SESSIONS, request)


def _listed[QueryT: QueryOptions](
    api: HttpApi, req: ApiRequest, method: Method[QueryT, IndexedSessions], request: QueryT
) -> HandlerResult:
    def render(out: IndexedSessions) -> Response:
        return api.json(req, Rows(out.sessions or (), json_struct), api.meta(out))

    return api.query(method, request, render, heed_max_stale=False)


def _specific(api: HttpApi, req: ApiRequest) -> SessionSpecificRequest:
    options = query_options(req, api.config)
    name = req.required_rest("Missing session")
    return SessionSpecificRequest(session_id=name, session=name, **options)
