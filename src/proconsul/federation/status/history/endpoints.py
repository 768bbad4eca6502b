"""The endpoints of the history, which Consul does not have. They work without a leader."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.federation import history as h
from proconsul.domain.federation.states import ServerReport, ServerReportRequest
from proconsul.domain.golang.json import to_json
from proconsul.federation.status.endpoints import ReportRelay
from proconsul.federation.status.history.peers import PeerRecorder
from proconsul.federation.status.history.recorder import SAMPLE_S, Recorder
from proconsul.federation.status.history.service_names import ServiceNames
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.single_flight import SingleFlight
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.steps import filter_rows


def history(
    context: ServerContext,
    relay: ReportRelay,
    tokens: TokenResolver,
    recorder: Recorder,
    peers: PeerRecorder,
    names: ServiceNames,
) -> Subsystem:
    """Returns the endpoints, and the loops that every server runs."""

    async def make_report(with_peers: bool) -> ServerReport:  # noqa: ASYNC124 - it runs as a task
        found = replace(recorder.report(), peer_changes=peers.changes if with_peers else [])
        return ServerReport(to_json(found).decode())

    async def report(request: ServerReportRequest, call: Call) -> ServerReport:
        own = reports[call.authorizer.peering_read()]
        return await relay.answer(methods.FEDERATION_HISTORY, lambda: own, request, call)

    async def last_known(request: h.LastKnownRequest, _call: Call) -> h.LastKnown:
        """Filters the names as their own datacenter would. The list of datacenters needs no permission."""
        visible = None
        if (found := names.lists.get(request.about)) is not None:
            authorizer = await tokens.resolve_in(
                request.about, request.token, default_allow=found.default_allow
            )
            visible = await run_steps(
                filter_rows(found.lines.splitlines(), authorizer.service_read)
            )
        seen = recorder.reporting()
        often_offline = context.membership.roles.often_offline - {context.datacenter}
        silent = recorder.silent()
        if request.about:  # An agent repeats this request for each datacenter that fails.
            seen = {name: seen[name] for name in seen.keys() & {request.about}}
            often_offline &= {request.about}
            silent &= {request.about}
        topology = None if request.about else context.membership.roles.topology
        return h.LastKnown(
            seen, visible, tuple(sorted(silent)), tuple(sorted(often_offline)), topology
        )

    reports = {
        shown: SingleFlight.of_task("history", partial(make_report, shown), context.spawn, SAMPLE_S)
        for shown in (False, True)
    }
    return Subsystem(
        [
            Endpoint(methods.FEDERATION_HISTORY, Cost.EVERYBODY, report),
            Endpoint(methods.FEDERATION_LAST_KNOWN, Cost.ROWS, last_known),
            Endpoint(methods.FEDERATION_SERVICE_NAMES, Cost.ROWS, names.respond),
        ],
        loops={"history": recorder.run, "peer-history": peers.run, "service-names": names.run},
    )
