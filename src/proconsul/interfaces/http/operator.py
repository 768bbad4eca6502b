"""`/v1/operator/`: Raft's members and autopilot, and `/v1/snapshot` (`agent/operator_endpoint.go`)."""

from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from proconsul.compat.releases import snapshot_reader
from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.golang.parse import parse_as
from proconsul.domain.operator.autopilot import ServerHealth
from proconsul.domain.operator.restore import KEEP, RESTORE, RestoreReport
from proconsul.domain.operator.types import (
    FOR_CONSUL_HEADER,
    AutopilotConfig,
    AutopilotSetConfigRequest,
    RaftConfigurationResponse,
    RaftRemovePeerRequest,
    ServiceUsage,
    SnapshotOp,
    SnapshotRequest,
    TransferLeaderRequest,
    UsageRequest,
)
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.errors import (
    HttpError,
    decode_errors,
    refused,
)
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.operator import LeaderTransferResult
from proconsul.net.http import Request, Response
from proconsul.net.stream import StreamError
from proconsul.rpc import methods
from proconsul.rpc.snapshot_stream import IDLE_S, nothing
from proconsul.settings.raft import DEFAULT_AUTOPILOT
from proconsul.util.errors import ProconsulError
from proconsul.util.goduration import format_duration_ns
from proconsul.wire.gotime import format_time

_SECOND_NS = 1_000_000_000
_SERF = ("none", "alive", "leaving", "left", "failed")


def raft_configuration(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the `Servers` in Raft."""
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: RaftConfigurationResponse) -> Response:
        servers = [json_view(server) for server in out.servers or ()]
        return api.json(req, {"Servers": servers or None, "Index": out.index})

    return api.query(methods.OPERATOR_RAFT_GET_CONFIGURATION, request, render, heed_max_stale=False)


async def raft_peer(api: HttpApi, req: ApiRequest) -> Response:
    """Removes a server from Raft."""
    by_id = req.has("id")
    by_address = req.has("address")
    if not by_id and not by_address:
        raise refused(
            "Must specify either ?id with the server's ID or ?address with IP:port "
            "of peer to remove"
        )
    if by_id and by_address:
        raise refused("Must specify only one of ?id or ?address")
    request = RaftRemovePeerRequest(
        address=req.first("address"), id=req.first("id"), **api.write_options(req)
    )
    method = (
        methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID
        if by_id
        else methods.OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS
    )
    await api.agent.rpc(method, request)
    return Response(200)


async def transfer_leader(api: HttpApi, req: ApiRequest) -> Response:
    """Hands the leadership to another voter."""
    request = TransferLeaderRequest(id=req.first("id"), **api.write_options(req))
    out = await api.agent.rpc(methods.OPERATOR_TRANSFER_LEADER, request)
    return api.json(req, LeaderTransferResult(out.success))


def autopilot_configuration(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the settings of autopilot."""
    request = DCSpecificRequest(**query_options(req, api.config))

    def render(out: AutopilotConfig) -> Response:
        return api.json(req, json_view(out))

    return api.query(
        methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, request, render, heed_max_stale=False
    )


def _autopilot_config(body: bytes) -> AutopilotConfig:
    """Missing settings get their defaults. With zeros, every follower would count as unhealthy."""
    given = parse_as(body, dict, "api.AutopilotConfiguration")
    named = {key.lower() for key, value in given.items() if value is not None}
    defaults = {
        key: value
        for key, value in json_view(DEFAULT_AUTOPILOT).items()
        if key.lower() not in named
    }
    return decode_struct(given | defaults, AutopilotConfig)


async def set_autopilot_configuration(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces all settings of autopilot."""
    with decode_errors("Bad request: Error parsing autopilot config"):
        config = await api.decode(_autopilot_config, req.request.body)
    cas = req.has("cas")
    index = 0
    if cas:
        try:
            index = req.uint64("cas")
        except HttpError as error:
            raise refused(f"Error parsing cas value: {error.text}") from None
    request = AutopilotSetConfigRequest(
        config=replace(config, create_index=0, modify_index=index),
        cas=cas,
        **api.write_options(req),
    )
    done = await api.agent.rpc(methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION, request)
    return api.json(req, bool(done) if cas else True)


async def server_health(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the health of the servers."""
    request = DCSpecificRequest(**query_options(req, api.config))
    out = await api.agent.rpc(methods.OPERATOR_SERVER_HEALTH, request)
    view = {
        "Healthy": out.healthy,
        "FailureTolerance": out.failure_tolerance,
        "Servers": [_health(server) for server in out.servers or ()] or None,
    }
    return api.json(req, view, status=200 if out.healthy else 429)


async def autopilot_state(api: HttpApi, req: ApiRequest) -> Response:
    """Reports the health and the roles of the servers.

    It is built from the servers' health, which every server can report, and lacks the nodes'
    metadata.
    """
    request = DCSpecificRequest(**query_options(req, api.config))
    out = await api.agent.rpc(methods.OPERATOR_SERVER_HEALTH, request)
    servers = out.servers or []
    view = {
        "Healthy": out.healthy,
        "FailureTolerance": out.failure_tolerance,
        "OptimisticFailureTolerance": out.failure_tolerance,
        "Servers": {server.id: _state(server) for server in servers},
        "Leader": next((server.id for server in servers if server.leader), ""),
        "Voters": [server.id for server in servers if server.voter],
    }
    if replicas := [server.id for server in servers if server.read_replica]:
        view["ReadReplicas"] = replicas
    return api.json(req, view)


def _state(server: ServerHealth) -> dict[str, Any]:
    view = _health(server)
    is_leader, is_voter, node_status = map(view.pop, ("Leader", "Voter", "SerfStatus"))
    return {
        **view,
        "NodeStatus": node_status,
        "ReadReplica": bool(server.read_replica),
        "Status": "leader" if is_leader else "voter" if is_voter else "non-voter",
        "Meta": {},
        "NodeType": server.node_type,
    }


async def usage(api: HttpApi, req: ApiRequest) -> Response:
    """Counts nodes, services and instances."""
    request = UsageRequest(is_global=req.has("global"), **query_options(req, api.config))
    out = await api.agent.rpc(methods.OPERATOR_USAGE, request)
    found = out.usage or {}
    view = {name: _usage(found[name]) for name in sorted(found)}
    return api.json(req, {"Usage": view}, api.meta(out))


def _usage(counts: ServiceUsage) -> dict[str, Any]:
    kinds = dict(sorted((counts.connect_service_instances or {}).items()))
    return json_view(counts) | {"ConnectServiceInstances": kinds}


def _health(server: ServerHealth) -> dict[str, Any]:
    # Whole seconds, with halves rounded up, as by Go's Time.Round
    since_ns = (server.stable_since_ns + _SECOND_NS // 2) // _SECOND_NS * _SECOND_NS
    return json_view(server) | {
        "SerfStatus": _SERF[server.serf_status] if server.serf_status < len(_SERF) else "none",
        "LastContact": format_duration_ns(server.last_contact_ns),
        "StableSince": format_time(since_ns),
    }


_REPORT_BYTES_MAX = 64 << 20
_HEAD = b"Content-Type: application/x-gzip\r\n"
"""The content type that Go derives from the first bytes."""


async def save_snapshot(api: HttpApi, req: ApiRequest) -> Response:
    """Returns a snapshot of the servers' state, as a gzipped tar archive."""
    request = _snapshot_request(api, req, SnapshotOp.SAVE)
    head = _HEAD
    if req.has("for-consul"):
        version = req.first("for-consul")
        try:
            snapshot_reader(version)
        except ProconsulError as error:
            raise refused(str(error)) from None
        request = replace(request, op=SnapshotOp.SAVE_FOR_CONSUL, for_consul=version)
        head += f"{FOR_CONSUL_HEADER}: {version}\r\n".encode()
    response, archive = await api.agent.snapshot(request, nothing())
    return Response(200, head=api.meta(response) + head, stream=archive)


async def restore_snapshot(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces the state of a datacenter by the snapshot in the body."""
    access = req.first("access")
    if req.has("access") and access not in (KEEP, RESTORE):
        raise refused(f"access must be {KEEP} or {RESTORE}")
    if req.has("dry-run"):  # other operations have this parameter, and ignoring it would restore
        raise refused("for a dry run, use PUT /v1/snapshot/dry-run")
    op = SnapshotOp.RESTORE_KEEPING_ACCESS if access == KEEP else SnapshotOp.RESTORE
    request = replace(_snapshot_request(api, req, op), restores_access=access == RESTORE or UNSET)
    return await _send_snapshot(api, req, request)


async def dry_run_snapshot(api: HttpApi, req: ApiRequest) -> Response:
    """Checks the snapshot in the body, and compares it with the present state."""
    return await _send_snapshot(api, req, _snapshot_request(api, req, SnapshotOp.DRY_RUN))


async def _send_snapshot(api: HttpApi, req: ApiRequest, request: SnapshotRequest) -> Response:
    _, body = await api.agent.snapshot(request, _body(req.request))
    report = RestoreReport()
    # A restore has succeeded even without a report, which Consul does not send.
    with suppress(StreamError, msgspec.DecodeError):
        async with aclosing(body.limited(_REPORT_BYTES_MAX, IDLE_S)) as chunks:
            encoded = b"".join([chunk async for chunk in chunks])
        report = msgspec.json.decode(encoded, type=RestoreReport)
    fields = {"Compared": report.compared, "Differences": Rows(report.differences, json_view)}
    return api.json(req, {**fields, "LostFeatures": list(report.lost_features)})


def _snapshot_request(api: HttpApi, req: ApiRequest, op: SnapshotOp) -> SnapshotRequest:
    return SnapshotRequest(
        allow_stale=req.has("stale"),
        op=op,
        force=(op != SnapshotOp.SAVE and req.has("force")) or UNSET,
        foreign=(op != SnapshotOp.SAVE and req.has("foreign")) or UNSET,
        **api.write_options(req),
    )


async def _body(request: Request) -> AsyncIterator[bytes]:
    spool = request.spool
    if spool is None:
        yield request.body
        return
    async for chunk in spool:
        yield chunk
