"""`/v1/entrance/connections`: the record of connections through SSH entrances (docs/design/diagnosis.md)."""

import msgspec

from proconsul.domain.diagnosis import connection_report as r
from proconsul.domain.diagnosis.connections import ConnectionDelivery, DeliveryRequest
from proconsul.domain.errors import UnknownMethodError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.diagnostics.findings import requested_period, requested_person
from proconsul.interfaces.http.errors import HttpError, refused
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.workers import compute

_TOO_OLD = "a server is too old to keep the record of connections: upgrade this datacenter's"


async def record(api: HttpApi, req: ApiRequest) -> Response:
    """Passes an entrance's rows to the servers."""
    try:
        delivery = await api.decode(_decode, req.request.body)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise refused("the body must be a delivery, as an SSH entrance sends it") from None
    try:
        await api.agent.rpc(methods.ENTRANCE_RECORD, DeliveryRequest(api.token(req), delivery))
    except UnknownMethodError:
        raise HttpError(501, _TOO_OLD) from None
    return api.json(req, True)


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the connections of all entrances."""
    since_s, until_s = requested_period(req)
    if req.first("format") not in ("", "json", "csv"):
        raise refused("format must be json or csv")
    query = r.ConnectionQuery(
        token=api.token(req),
        person=requested_person(req),
        target=r.queried_target(req.first("target")),
        since_s=since_s,
        until_s=until_s,
        before=req.first("before"),
        limit=_limit(req.first("limit")),
    )
    try:
        report = await api.agent.rpc(methods.ENTRANCE_CONNECTIONS, query)
    except UnknownMethodError:
        raise HttpError(501, _TOO_OLD) from None
    if req.first("format") != "csv":
        return api.json(req, report_as_rows(report))
    return Response(200, await compute(_csv, report), b"Content-Type: text/csv; charset=utf-8\r\n")


def _decode(body: bytes) -> ConnectionDelivery:
    return msgspec.json.decode(body, type=ConnectionDelivery)


def _limit(text: str) -> int:
    try:
        limit = int(text or r.ROWS_DEFAULT)
    except ValueError:
        limit = 0
    if not 0 < limit <= r.ROWS_MAX:
        raise refused(f"limit must be a number from 1 to {r.ROWS_MAX}")
    return limit


def _csv(report: r.ConnectionReport) -> bytes:
    """A table has no place for `next`, so the rows beyond the limit become a gap."""
    gaps = list(report.gaps)
    if report.next:
        reason = (
            "this export has only the newest rows, and `proconsul people connections -csv` has all"
        )
        gaps.append(r.ConnectionGap(report.since, report.connections[-1].began, "", reason))
    return r.connections_csv(report.connections, gaps).encode()
