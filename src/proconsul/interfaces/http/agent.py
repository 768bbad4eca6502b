"""`/v1/agent/` about the agent itself: self, members, metrics, log, join, leave, maintenance."""

import asyncio
import logging
import os
import platform
import socket
import time
from collections.abc import AsyncIterator
from itertools import chain
from typing import Any

from proconsul import BUILD_DATE, CONSUL_VERSION, VERSION
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.errors import DomainError
from proconsul.interfaces.http import views
from proconsul.interfaces.http.api import HttpApi, complete
from proconsul.interfaces.http.errors import (
    HttpError,
    bad_request,
    refused,
)
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import LIST_CHARS_MAX, ApiRequest
from proconsul.interfaces.http.responses import JSON_HEAD, filtered_head
from proconsul.net.http import Response
from proconsul.net.http.message import text_response
from proconsul.rpc.filters import load_filter
from proconsul.runtime import portable
from proconsul.runtime.scheduler import run_steps
from proconsul.telemetry.logs import Monitor, is_level
from proconsul.telemetry.metrics import INTERVAL_S, PROMETHEUS_CONTENT_TYPE
from proconsul.util.errors import ProconsulError
from proconsul.util.gobool import parse_bool
from proconsul.util.goquote import go_quote

ALL_SEGMENTS = "_all"


class _MemberRow(GoStruct, frozen=True, gc=False):
    """The fields of a member that `?filter=` can test. They are the ones that the response shows."""

    name: str
    addr: str
    port: Int64
    tags: dict[str, str]
    status: Int64


async def self_(api: HttpApi, req: ApiRequest) -> Response:
    """Describes the agent."""
    info = dict(await api.agent.self_info(api.token(req)))
    found = info.get("Member")
    if found is not None and not isinstance(found, dict):
        info["Member"] = views.member(found)
    return api.json(req, info)


async def version(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the versions."""
    await _require_agent_read(api, req)
    view = {"SHA": "", "BuildDate": BUILD_DATE, "HumanVersion": CONSUL_VERSION, "FIPS": ""}
    return api.json(req, view | {"ProconsulVersion": VERSION})


async def members(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the members that the agent knows by gossip."""
    wan = bool(req.first("wan"))
    segment = req.first("segment")
    if wan and segment not in {"", ALL_SEGMENTS}:
        raise bad_request("Cannot provide a segment with wan=true")
    if segment not in {"", ALL_SEGMENTS}:
        raise HttpError(500, "Network segments are not supported in this version of Consul")
    found, is_filtered = await api.agent.membership.members(wan, api.token(req))
    if expression := req.first("filter"):
        wanted = await load_filter(expression, _MemberRow)
        rows = (
            _MemberRow(row.name, *row.address[:2], dict(row.tags), int(row.status)) for row in found
        )
        found = await run_steps(wanted.select(list(found), rows))
    return api.json(req, Rows(found, views.member), filtered_head(is_filtered))


async def metrics(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the agent's metrics."""
    await _require_agent_read(api, req)
    if not _wants_prometheus(req):
        return _summary(api, req)
    if api.config.telemetry.prometheus_retention_time_s <= 0:
        reason = "Prometheus is not enabled since its retention time is not positive"
        return text_response(415, reason)
    head = f"Content-Type: {PROMETHEUS_CONTENT_TYPE}\r\n".encode()
    return Response(200, api.agent.metrics.prometheus().encode("utf-8", "replace"), head)


def _summary(api: HttpApi, req: ApiRequest) -> Response:
    summary = api.agent.metrics.summary()
    lists = {
        name: Rows(summary[name], size=_metric_size) for name in ("Gauges", "Counters", "Samples")
    }
    return api.json(req, summary | lists)


def _metric_size(row: dict[str, Any]) -> int:
    labels = row["Labels"]
    return len(row["Name"]) + (sum(map(len, chain(labels, labels.values()))) if labels else 0)


async def metrics_stream(api: HttpApi, req: ApiRequest) -> Response:
    """Streams the metrics, as one JSON document every 10 s."""

    async def summaries() -> AsyncIterator[bytes]:
        try:
            while True:
                await _require_agent_read(api, req)
                response = await complete(_summary(api, req))
                yield b"".join((response.body, *(response.chunks or ()), b"\n"))
                await asyncio.sleep(INTERVAL_S)
        except (
            ProconsulError
        ):  # the token was deleted or may no longer read, or the agent is too busy
            return

    await _require_agent_read(api, req)
    return Response(200, head=JSON_HEAD, stream=summaries())


async def _require_agent_read(api: HttpApi, req: ApiRequest) -> None:
    (await api.agent.access.authorizer(api.token(req))).require("agent:read", api.config.node_name)


def _wants_prometheus(req: ApiRequest) -> bool:
    if req.first("format") == "prometheus":
        return True
    for part in req.request.header(b"accept")[:LIST_CHARS_MAX].split(","):
        mime, *parameters = map(str.strip, part.split(";"))
        if mime.lower() == "application/openmetrics-text":
            return True
        if mime.lower() == "text/plain" and parameters[:1] == ["version=0.4.0"]:
            return True
    return False


async def host(api: HttpApi, req: ApiRequest) -> Response:
    """Describes the machine."""
    (await api.agent.access.authorizer(api.token(req))).require("operator:read")
    total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGESIZE")
    memory: dict[str, float] = {"total": total}
    if (available := portable.free_memory_bytes()) is not None:
        memory |= {
            "available": available,
            "used": total - available,
            "usedPercent": round(100.0 * (total - available) / total, 3) if total else 0,
        }
    view: dict[str, Any] = {
        "Memory": memory,
        "CPU": [{"cpu": index} for index in range(os.cpu_count() or 1)],
        "Host": {
            "hostname": socket.gethostname(),
            "os": platform.system().lower(),
            "kernelVersion": platform.release(),
            "kernelArch": platform.machine(),
        },
        "CollectionTime": time.time_ns(),
        "Errors": None,
    }
    return api.json(req, view)


async def join(api: HttpApi, req: ApiRequest) -> Response:
    """Joins the gossip pool of another agent."""
    wan = bool(req.first("wan")) and is_set(req, "wan")  # as in Consul, it needs a value
    if wan and api.config.federates_through_gateways:
        raise HttpError(
            500, "WAN join is disabled when wan federation via mesh gateways is enabled"
        )
    await api.agent.membership.join(req.rest, wan, api.token(req))
    return Response()


async def leave(api: HttpApi, req: ApiRequest) -> Response:
    """Leaves the cluster gracefully, and stops the agent."""
    await api.agent.leave(api.token(req))
    return Response()


async def force_leave(api: HttpApi, req: ApiRequest) -> Response:
    """Marks a failed member as left, which removes it from the catalog."""
    await api.agent.membership.force_leave(
        req.rest, req.has("prune"), api.token(req), wan_only=req.has("wan")
    )
    return Response()


async def reload(api: HttpApi, req: ApiRequest) -> Response:
    """Reads the configuration again."""
    await api.agent.reload(api.token(req))
    return Response()


async def set_maintenance(api: HttpApi, req: ApiRequest, service_id: str | None) -> None:
    """Starts or ends the maintenance of a service, or of the node for None, as `?enable` says."""
    if _enable(req):
        await api.agent.guarded.begin_maintenance(service_id, req.first("reason"), api.token(req))
    else:
        await api.agent.guarded.end_maintenance(service_id, api.token(req))


def _enable(req: ApiRequest) -> bool:
    if not req.has("enable"):
        raise bad_request("Missing value for enable")
    raw = req.first("enable")
    enable = parse_bool(raw)
    if enable is None:
        raise bad_request(f"Invalid value for enable: {go_quote(raw)}")
    return enable


async def maintenance(api: HttpApi, req: ApiRequest) -> Response:
    """Starts or ends the maintenance of the node."""
    await set_maintenance(api, req, None)
    return Response()


log = logging.getLogger("proconsul.http")


async def monitor(api: HttpApi, req: ApiRequest) -> Response:
    """Streams log lines of `?loglevel` (INFO by default) and above, as JSON with `?logjson`.

    The stream ends when the client disconnects or its token may no longer read the log.
    """
    await _require_agent_read(api, req)
    level = req.first("loglevel") or "INFO"
    if not is_level(level):
        raise refused(f"Unknown log level: {level}")
    return Response(200, stream=_lines(api, req, level))


async def _lines(api: HttpApi, req: ApiRequest, level: str) -> AsyncIterator[bytes]:
    loop = asyncio.get_running_loop()
    more = asyncio.Event()
    source = Monitor(level, as_json=req.has("logjson"), wake=lambda: _on(loop, more))
    try:
        while True:
            await more.wait()
            more.clear()
            try:
                await _require_agent_read(api, req)
            except DomainError:  # the token was deleted or may no longer read
                return
            yield source.take().encode("utf-8", "replace")
    finally:
        source.close()
        if source.dropped:
            log.warning("Dropped logs during monitor request: dropped_count=%d", source.dropped)


def _on(loop: asyncio.AbstractEventLoop, more: asyncio.Event) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(more.set)
