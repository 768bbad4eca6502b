"""The findings of all sites, as JSON and for Prometheus. Consul has neither (docs/design/diagnosis.md)."""

import re
import time

from proconsul.diagnostics.sites.exposition import expose_findings
from proconsul.domain.acl.people import NAME
from proconsul.domain.diagnosis.history import HistoryRequest
from proconsul.domain.diagnosis.site_report import FindingsRequest
from proconsul.domain.error_decoder import GroupNameError, is_error
from proconsul.domain.errors import NoPathToDatacenterError, UnknownMethodError
from proconsul.domain.mesh.config_entries.datacenter_group import NAME_A_MEMBER
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.telemetry.metrics import PROMETHEUS_CONTENT_TYPE
from proconsul.util.clock import parse_moment
from proconsul.util.defaults import IS_A_GROUP
from proconsul.util.printable import plain_name


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the findings of each site."""
    request = FindingsRequest(
        token=api.token(req),
        site=req.first("site").lower(),
        only_services=req.has("services"),
        follow=req.has("follow"),
    )
    try:
        report = await api.agent.rpc(methods.FEDERATION_FINDINGS, request)
    except NoPathToDatacenterError as error:
        if is_error(str(error), GroupNameError):
            raise refused(f"{request.site} {IS_A_GROUP}: {NAME_A_MEMBER}") from None
        raise refused(
            f"{api.config.datacenter} gets no findings of a site {plain_name(request.site)}:"
            " `proconsul catalog datacenters` lists the names, and a branch sees only itself"
        ) from None
    return api.json(req, report_as_rows(report))


async def history(api: HttpApi, req: ApiRequest) -> Response:
    """Lists when the findings of each site began and ended, and who did what."""
    requested_period(req)
    person = requested_person(req)
    if person and req.first("site").lower() not in ("", api.config.datacenter):
        raise refused("each datacenter records what people do there, so ask an agent of that site")
    request = HistoryRequest(
        token=api.token(req),
        site=req.first("site").lower(),
        service=req.first("service"),
        since=_moment(req, "since"),
        until=_moment(req, "until"),
        kind=req.first("kind"),
    )
    try:
        report = await api.agent.rpc(methods.FEDERATION_FINDING_HISTORY, request)
    except NoPathToDatacenterError:
        raise refused(
            f"{api.config.datacenter} has no history of a site {plain_name(request.site)}:"
            " only the primary has that of other sites, and `proconsul catalog datacenters` lists them"
        ) from None
    except UnknownMethodError:
        raise refused("a server runs Consul, which keeps no history of findings") from None
    report = report.selected(person, hides_routine=is_set(req, "hide-routine"))
    return api.json(req, report_as_rows(report))


async def metrics(api: HttpApi, req: ApiRequest) -> Response:
    """Serves the findings to Prometheus."""
    request = FindingsRequest(token=api.token(req), follow=True)
    body = await compute(expose_findings, await api.agent.rpc(methods.FEDERATION_FINDINGS, request))
    return Response(200, body, f"Content-Type: {PROMETHEUS_CONTENT_TYPE}\r\n".encode())


def requested_period(req: ApiRequest) -> tuple[int, int]:
    """Returns `since` and `until` in Unix seconds, or 0 for a missing one. Raises `HttpError`."""
    now_s = int(time.time())
    moments: dict[str, int] = {}
    for name in ("since", "until"):
        try:
            moments[name] = parse_moment(_moment(req, name), now_s)
        except ValueError:
            raise refused(
                f"{name} must be a duration such as 24h or 30d, or a time such as 2027-01-03T22:00:00Z"
            ) from None
    if 0 < moments["until"] <= moments["since"]:  # An empty period would look observed and healthy.
        raise refused("since must be earlier than until")
    return moments["since"], moments["until"]


def _moment(req: ApiRequest, name: str) -> str:
    """Returns a parameter with its days as hours, because servers read only the durations of Go."""
    days = re.fullmatch(r"([0-9]{1,5})d", req.first(name))
    return f"{int(days[1]) * 24}h" if days else req.first(name)


def requested_person(req: ApiRequest) -> str:
    """Returns `person` in lower case, or "". Raises `HttpError`."""
    person = req.first("person").lower()
    if person and not NAME.fullmatch(person):
        raise refused("person must be a name, as `proconsul people list` shows it")
    return person
