"""The matrix, the path test, and the reports on servers and peers."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec import UNSET, DecodeError, json

from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.states import ServerReportRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.diagnostics.mesh_why import NAME_CHARS_MAX, facts_of
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.options import wait_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.workers import load
lazy from proconsul.diagnostics.calls.facts import MeshCall
lazy from proconsul.diagnostics.calls.path_ends import End
lazy from proconsul.diagnostics.calls.path_test import PathTest
lazy from proconsul.diagnostics.client import SiteClient
lazy from proconsul.diagnostics.overview.matrix import MatrixReport
lazy from proconsul.federation.status.reports import ProbeReport
lazy from proconsul.peering.status.report import PeeringReport


async def matrix(api: HttpApi, req: ApiRequest) -> Response:
    """Reports which datacenter reaches which."""
    wait_ns, seen_index = wait_options(req)
    token = await _operator_token(api, req)
    await load("proconsul.diagnostics.overview.viewers")
    with api.viewers.of(token) as viewer:
        index, found = await viewer.matrix.get(seen_index, wait_ns / 1e9)
    await _operator_token(api, req)  # it may have lost its permissions during the wait
    head = api.config.datacenter, found.primary, found.state, viewer.matrix.omitted
    report = MatrixReport(
        *head,
        datacenters=found.datacenters,
        links=found.links,
        causes=found.causes,
        relays=found.relays or UNSET,
        spokes=found.spokes if found.relays else UNSET,
        branches=found.branches or UNSET,
        outbound_only=found.outbound_only or UNSET,
        often_offline=found.often_offline or UNSET,
    )
    return api.json(req, report_as_rows(report), b"X-Consul-Index: %d\r\n" % index)


async def servers(api: HttpApi, req: ApiRequest) -> Response:
    """Reports on the servers of a datacenter."""
    token = await _operator_token(api, req)
    await load("proconsul.diagnostics.overview.viewers")
    with api.viewers.of(token) as viewer:
        return api.json(req, await viewer.servers.get(_name(req, "dc") or api.config.datacenter))


async def links(api: HttpApi, req: ApiRequest) -> Response:
    """Reports whether the servers of a datacenter reach the others, and whether those reach them."""
    request = ServerReportRequest(
        datacenter=api.datacenter(req),
        token=api.token(req),
        towards=_name(req, "towards"),
        neighbours_only="neighbours" in req.params,
    )
    response = await api.agent.rpc(methods.INTERNAL_FEDERATION_LINKS, request)
    await load("proconsul.federation.status.reports")
    with _decoding():
        report = json.decode(response.document, type=ProbeReport)
    return api.json(req, report)


async def branches(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the branches. Unlike the links, this needs no other datacenter."""
    authorizer = await api.agent.access.authorizer(api.token(req))
    if not (authorizer.reads_all("service") and authorizer.reads_all("node")):
        raise PermissionDeniedError("the token must read all nodes and services")
    if not api.config.agent_ca.enabled:
        return api.json(req, [])
    known = await api.agent.rpc(methods.FEDERATION_ROLES, RolesRequest())
    return api.json(req, sorted(known.roles.branches))


async def peering_status(api: HttpApi, req: ApiRequest) -> Response:
    """Diagnoses the cluster peerings of a datacenter."""
    request = DCSpecificRequest(datacenter=api.datacenter(req), token=api.token(req))
    response = await api.agent.rpc(methods.INTERNAL_PEERING_STATUS, request)
    await load("proconsul.peering.status.report")
    with _decoding():
        return api.json(req, PeeringReport.decoded(response))


async def path(api: HttpApi, req: ApiRequest) -> Response:
    """Tests one path, hop by hop."""
    await load("proconsul.diagnostics.calls.path_test")
    try:
        source = End.parse(_name(req, "from"))
        to = End.parse(_name(req, "to"))
    except ValueError as error:
        raise refused(f"name two ends with ?from= and ?to=; {error}") from None
    token = api.token(req) if source.service and to.service else await _operator_token(api, req)
    client = SiteClient(api.agent.rpc, token, api.config.datacenter)
    facts = await facts_of(api, token, MeshCall(source.service, to.service, source.datacenter))
    test = PathTest(source, to, client, facts)
    return api.json(req, await test.run())


async def _operator_token(api: HttpApi, req: ApiRequest) -> str:
    token = api.token(req)
    await api.agent.require_verifiable(token)
    await api.agent.access.require_operator_read(token)
    return token


@contextmanager
def _decoding() -> Iterator[None]:
    try:
        yield
    except DecodeError as error:
        raise DomainError(f"the server's report cannot be read: {error}") from None


def _name(req: ApiRequest, parameter: str) -> str:
    if len(name := req.first(parameter)) > NAME_CHARS_MAX:
        raise refused(f"?{parameter}= has more than {NAME_CHARS_MAX} characters")
    return name
