"""`/v1/agent/service*`, `/v1/agent/check*`: services and checks registered with this agent."""

import asyncio
import time
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from msgspec import structs
from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.api.registration import malformed_address, service_problem
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.definitions import (
    CheckDefinition,
    CheckType,
    DefinitionError,
    ServiceDefinition,
    validate_status,
)
from proconsul.domain.catalog.later_fields import without_later_fields
from proconsul.domain.catalog.types import CRITICAL, PASSING, WARNING, HealthCheck, NodeService
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.golang.parse import parse_json
from proconsul.domain.mesh.config_entries.datacenter_group import USE_FAILOVER, not_a_datacenter
from proconsul.domain.options import DatacentersRequest
from proconsul.interfaces.http import views
from proconsul.interfaces.http.agent import set_maintenance
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.catalog import decode_body
from proconsul.interfaces.http.errors import (
    HttpError,
    bad_request,
    decode_errors,
)
from proconsul.interfaces.http.json_body import Rows, lists_as_rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.responses import filtered_head
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.runtime.scheduler import run_steps
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import format_duration_ns
from proconsul.util.steps import map_rows

HASH_WAIT_S_MAX = 10 * 60.0

GROUP_LOOKUP_S = 1.0
"""How long a registration waits to learn whether its upstreams name groups of datacenters."""


async def services(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the agent's services, as an object by instance ID."""
    found, is_filtered = await api.agent.access.services(api.token(req))
    found = await _filtered(req, dict(found), NodeService)
    return api.json(req, Rows(found, partial(_service_view, api)), filtered_head(is_filtered))


async def proxy_problems(api: HttpApi, req: ApiRequest) -> Response:
    """Returns what is left out of the configuration of each connected Envoy."""
    authorizer = await api.agent.access.authorizer(api.token(req))
    # A problem can name any upstream or caller.
    if not authorizer.reads_all("service"):
        raise PermissionDeniedError
    return api.json(req, api.agent.proxy_problems())


async def checks(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the agent's checks, as an object by check ID."""
    found, is_filtered = await api.agent.access.checks(api.token(req))
    found = await _filtered(req, found, HealthCheck, lenient=True)
    return api.json(req, Rows(found, partial(_check_view, api)), filtered_head(is_filtered))


def _check_view(api: HttpApi, check: HealthCheck) -> object:
    """Adds how the check runs, which only its agent knows."""
    registrations = api.agent.registrations
    spec = registrations.runner.spec(check.check_id)
    how = spec.how if spec else CheckType()
    return structs.replace(
        json_struct(check),
        interval=format_duration_ns(how.interval_ns) if how.interval_ns else "",
        timeout=format_duration_ns(how.timeout_ns) if how.timeout_ns else "",
        exposed_port=registrations.exposed.port(check.check_id),
    )


def _service_view(api: HttpApi, row: NodeService, content_hash: str = "") -> object:
    return views.agent_service(row, content_hash, api.config.datacenter)


async def _filtered[T: GoStruct](
    req: ApiRequest, found: dict[str, T], row: type[T], *, lenient: bool = False
) -> dict[str, T]:
    """Returns the entries of `found` that match `?filter=`."""
    wanted = await load_filter(req.first("filter"), row, lenient=lenient)
    return await run_steps(wanted.select_values(found))


async def service(api: HttpApi, req: ApiRequest) -> Response:
    """Returns one instance. It blocks by the hash of its response and not by index."""
    wait_s = req.duration_ns("wait", "Invalid wait time") / 1e9
    hash_ = req.first("hash")
    token = api.token(req)
    wait_s = min(wait_s, HASH_WAIT_S_MAX) if wait_s > 0 else HASH_WAIT_S_MAX
    deadline = time.monotonic() + wait_s
    while True:
        found = await api.agent.access.visible_service(token, req.rest)
        if found is None:
            raise HttpError(404, f"unknown service ID: {req.rest}")
        content_hash = views.service_hash(found)
        left_s = deadline - time.monotonic()
        if hash_ != content_hash or left_s <= 0:
            break
        await api.agent.local.service_changed(req.rest, left_s)
    view = _service_view(api, found, content_hash)
    head = b"X-Consul-Contenthash: " + content_hash.encode() + b"\r\n"
    return api.json(req, view, head)


async def register_service(api: HttpApi, req: ApiRequest) -> Response:
    """Registers or replaces an instance."""
    with decode_errors("Request decode failed"):
        definition = await api.decode(_definition, req.request.body)
    replace = req.has("replace-existing-checks")
    api.on_definition(definition)
    await _refuse_groups(api, definition)
    await api.agent.guarded.add_service(
        definition, replace_existing_checks=replace, token=api.token(req)
    )
    return Response()


async def _refuse_groups(api: HttpApi, definition: ServiceDefinition) -> None:
    """Raises `NoPathToDatacenterError` if an upstream names a group of datacenters.

    A registration must work without servers. If they do not respond in time, the catalog refuses it later.
    """
    groups: set[str] = set()
    with suppress(ProconsulError, TimeoutError):
        if names := _upstream_datacenters(definition) - {"", api.config.datacenter}:
            async with asyncio.timeout(GROUP_LOOKUP_S):
                groups = await _groups_among(api, names)
    if groups:
        raise not_a_datacenter(min(groups), USE_FAILOVER)


async def _groups_among(api: HttpApi, names: set[str]) -> set[str]:
    """Returns the names that belong to a group, and to no datacenter."""
    list_names = partial(api.agent.rpc, methods.CATALOG_LIST_DATACENTERS)
    datacenters = await list_names(DatacentersRequest())
    if not (unknown := names.difference(datacenters or ())):
        return set()
    with_groups = await list_names(DatacentersRequest(with_groups=True))
    return unknown.intersection(with_groups or ())


def _upstream_datacenters(definition: ServiceDefinition) -> set[str]:
    services = [definition.service]
    if sidecar := definition.service.connect.sidecar_service:
        services.append(decode_service_definition(sidecar).service)
    return {row.datacenter for service in services for row in service.proxy.upstreams or ()}


def _definition(body: bytes) -> ServiceDefinition:
    """Returns the valid definition. Raises `HttpError`, too."""
    value = parse_json(body)
    if isinstance(value, dict):
        value = without_later_fields(value).service
    definition = decode_service_definition(value)
    if problem := service_problem(definition) or malformed_address(definition):
        raise bad_request(problem.reason)
    return definition


async def deregister_service(api: HttpApi, req: ApiRequest) -> Response:
    """Removes an instance, with its checks and its sidecar."""
    if not req.rest:
        raise HttpError(500, "ServiceID missing")
    await api.agent.guarded.remove_service(req.rest, api.token(req))
    return Response()


async def service_maintenance(api: HttpApi, req: ApiRequest) -> Response:
    """Starts or ends the maintenance of an instance."""
    await set_maintenance(api, req, req.required_rest("Missing service ID"))
    return Response()


async def register_check(api: HttpApi, req: ApiRequest) -> Response:
    """Registers or replaces a check."""
    definition = await decode_body(api, req, CheckDefinition)
    if not definition.name:
        raise bad_request("Missing check name")
    if definition.status and not validate_status(definition.status):
        raise bad_request("Bad check status")
    try:
        definition.validate()
    except DefinitionError as error:
        raise bad_request(f"Invalid check: {error}") from None
    api.on_definition(definition)
    await api.agent.guarded.add_check(definition, api.token(req))
    return Response()


async def deregister_check(api: HttpApi, req: ApiRequest) -> Response:
    """Removes a check."""
    if not req.rest:
        raise HttpError(500, "CheckID missing")
    await api.agent.guarded.remove_check(req.rest, api.token(req))
    return Response()


def pass_check(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Sets a TTL check to passing, and restarts its TTL."""
    return _update(api, req, PASSING, req.first("note"))


def warn_check(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Sets a TTL check to warning, and restarts its TTL."""
    return _update(api, req, WARNING, req.first("note"))


def fail_check(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Sets a TTL check to critical."""
    return _update(api, req, CRITICAL, req.first("note"))


class CheckUpdate(GoStruct, frozen=True, gc=False):
    """The new status and output of a TTL check."""

    status: str = ""
    output: str = ""


async def update_check(api: HttpApi, req: ApiRequest) -> Response:
    """Sets the status and the output of a TTL check."""
    update = await decode_body(api, req, CheckUpdate)
    if not validate_status(update.status):
        raise bad_request(f"Invalid check status: '{update.status}'")
    return await _update(api, req, update.status, update.output)


async def _update(api: HttpApi, req: ApiRequest, status: str, output: str) -> Response:
    await api.agent.guarded.update_ttl(req.rest, status, output, api.token(req))
    return Response()


async def health_by_id(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the health of an instance, for load balancers."""
    if not req.rest:
        # Consul answers 500 here, too, although the text says "Bad request".
        raise HttpError(500, "Bad request: Missing serviceID")
    found = await api.agent.access.visible_service(api.token(req), req.rest)
    if found is None:
        reason = f"ServiceId {req.rest} not found"
        if _wants_text(req):
            return _status_text(404, reason)
        missing = {"AggregatedStatus": CRITICAL, "Service": None, "Checks": None}
        return api.json(req, missing, _reason_head(reason), 404)
    health = _health(api, found, await _node_checks(api, req))
    code = health.code
    status = health.status
    if _wants_text(req):
        return _status_text(code, status)
    return api.json(req, lists_as_rows(_health_view(api, health)), _reason_head(status), code)


async def health_by_name(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the health of this agent's instances of a service."""
    if not req.rest:
        raise HttpError(500, "Bad request: Missing service Name")
    named = await api.agent.access.services_named(api.token(req), req.rest)
    node_checks = await _node_checks(api, req)
    instances = await run_steps(map_rows(named, lambda found: _health(api, found, node_checks)))
    code = 404
    status = f"ServiceName {req.rest} Not Found"
    if instances:
        *_, status, code = max(instances, key=attrgetter("code"))
    if _wants_text(req):
        return _status_text(code, status)
    return api.json(req, Rows(instances, partial(_health_view, api)), _reason_head(status), code)


async def _node_checks(api: HttpApi, req: ApiRequest) -> list[HealthCheck]:
    """Returns the node's checks, which count for every service. Their notes and outputs need `node:read`."""
    checks = api.agent.local.checks_of("")
    if not checks or await api.agent.access.reads_node(api.token(req)):
        return checks
    return [replace(check, notes="", output="") for check in checks]


class _Health(NamedTuple):
    """An instance with its checks, its state, and the status code for that state."""

    service: NodeService
    checks: list[HealthCheck]
    status: str
    code: int


def _health(api: HttpApi, found: NodeService, node_checks: list[HealthCheck]) -> _Health:
    checks = sorted(node_checks + api.agent.local.checks_of(found.id), key=attrgetter("check_id"))
    status = aggregated_status([(check.check_id, check.status) for check in checks])
    code = {WARNING: 429, PASSING: 200}.get(status, 503)
    return _Health(found, checks, status, code)


def _health_view(api: HttpApi, health: _Health) -> dict[str, object]:
    return {
        "AggregatedStatus": health.status,
        "Service": _service_view(api, health.service),
        "Checks": [views.agent_health_check(check) for check in health.checks],
    }


def aggregated_status(checks: list[tuple[str, str]]) -> str:
    """Returns the state of a service from its checks, which are pairs of check id and status.

    Maintenance counts before every other state, and then the worst status.
    """
    worst = {status for id_, status in checks if not _is_maintenance(id_)}
    if worst - {PASSING, WARNING, CRITICAL}:
        return ""
    if any(_is_maintenance(id_) for id_, _ in checks):
        return "maintenance"
    return next((status for status in (CRITICAL, WARNING) if status in worst), PASSING)


def _is_maintenance(check_id: str) -> bool:
    return check_id.startswith("_service_maintenance:") or check_id == "_node_maintenance"


def _wants_text(req: ApiRequest) -> bool:
    if req.request.header(b"accept").startswith("text/plain"):
        return True
    return req.first("format") == "text"


def _reason_head(reason: str) -> bytes:
    # The reason may quote a service id from the path, and a line break would end the header.
    flat = reason.replace("\r", " ").replace("\n", " ")
    return b"X-Consul-Reason: " + flat.encode("utf-8", "surrogateescape") + b"\r\n"


def _status_text(code: int, status: str) -> Response:
    body = status.encode("utf-8", "surrogateescape")  # it may quote a name from the path
    return Response(code, body, _reason_head(status) + b"Content-Type: text/plain\r\n")
