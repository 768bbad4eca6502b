"""Makes the report on a datacenter's peerings. Any server can, but only the leader knows the streams."""

import asyncio
from contextlib import suppress
from copy import replace

import msgspec

from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.causes import peering as causes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.errors import NoLeaderError, PermissionDeniedError, UnknownServerError
from proconsul.domain.federation.remedies import Remedy, investigate, look_there
from proconsul.domain.federation.states import InspectRequest, ServerReport
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.config_entries.exported_services import (
    EXPORTS_NAME,
    ExportedServicesConfigEntry,
)
from proconsul.domain.mesh.destination_names import Scope
from proconsul.domain.mesh.intentions.types import MATCH_DESTINATION
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering.requests import PeeringQuery
from proconsul.domain.peering.types import ACTIVE
from proconsul.mesh.config_entries.intentions import nameable_sides
from proconsul.peering.status import facts
from proconsul.peering.status.diagnosis import diagnose, same_identities, unknown_peers
from proconsul.peering.status.report import PeeringReport
from proconsul.peering.status.routes import read_gateway_rules, route_problem
from proconsul.peering.tracker import StreamTracker
from proconsul.rpc import methods
from proconsul.rpc.dialer import HopError
from proconsul.rpc.errors import complete_by
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

LEADER_S = 1.5
"""How long a follower waits for the leader. `mesh why` waits 2 s for the whole report."""
REMOTE_S = 4.0
"""How long `federation status` waits for another datacenter's report, after its probes."""
_NEEDS = 'the token needs peering = "read"'

Streams = dict[str, facts.StreamReport]
"""By the ID of the peering. Nothing is known about the stream of one that is missing."""


class PeeringReporter:
    """Diagnoses all peerings for one token. Each server has one."""

    def __init__(
        self, context: ServerContext, tracker: StreamTracker, routes: ServerRoutes, router: Router
    ) -> None:
        self._context = context
        self._store = context.store
        self._tracker = tracker
        self._routes = routes
        self._router = router

    async def report(self, token: str, authorizer: Authorizer) -> PeeringReport:
        """Returns the report. `authorizer` decides what it shows, and `token` is for a leader of Consul."""
        has_peerings = bool(self._store.peerings.all().value)
        if not authorizer.peering_read():
            return _denied(self._context.datacenter, _NEEDS) if has_peerings else PeeringReport()
        streams = has_peerings and (await self.streams() or await self._listed_streams(token))
        return await run_steps(self._diagnose(streams or {}, authorizer))

    async def report_of(self, datacenter: str, token: str, authorizer: Authorizer) -> PeeringReport:
        """Returns the report of another datacenter, or one that says why its peerings were not checked."""
        if not authorizer.peering_read():
            return _denied(datacenter, _NEEDS)
        method = methods.INTERNAL_PEERING_STATUS
        if self._routes.is_local_token(token):
            return _denied(datacenter, f"{_NEEDS}, and must not be local")
        if authorizer is EVERYTHING and self._context.config.acl.enabled:  # the recovery token
            method = methods.INTERNAL_UNFILTERED_PEERING_STATUS
            token = ""
        request = encode(DCSpecificRequest(datacenter=datacenter, token=token))
        deadline = asyncio.get_running_loop().time() + REMOTE_S
        failure: Exception = UnknownServerError(f" in {datacenter}")
        for server in filter(_reports, self._router.servers(datacenter)):
            try:
                call = self._routes.send(server.destination, method.name, request, deadline)
                return PeeringReport.decoded(
                    decode(await complete_by(deadline, call), ServerReport)
                )
            except (ProconsulError, TimeoutError, msgspec.DecodeError) as error:
                failure = error
                if not isinstance(error, HopError):
                    break
        return _unchecked(datacenter, str(failure) or "timeout", look_there(datacenter))

    async def streams(self, *, is_quiet: bool = False) -> Streams:
        """Returns the leader's records, or none if it does not report. Quiet ones lack the services."""
        if self._context.is_leader:
            return self._own_streams(is_quiet=is_quiet)
        leader = self._routes.leader()
        meta = leader and self._router.server_at(leader.datacenter, leader.address)
        if leader and meta and _reports(meta):
            request = methods.INTERNAL_PEER_STREAMS.name, encode(InspectRequest(is_quiet))
            deadline = asyncio.get_running_loop().time() + LEADER_S
            with suppress(ProconsulError, TimeoutError, msgspec.DecodeError):
                response = decode(await self._routes.send(leader, *request, deadline), ServerReport)
                return msgspec.json.decode(response.document, type=Streams)
        return {}

    def _own_streams(self, *, is_quiet: bool) -> Streams:
        return {
            row.id: facts.StreamReport.of(self._tracker.status(row.id), is_quiet=is_quiet)
            for row in self._store.peerings.all().value
        }

    async def _listed_streams(self, token: str) -> Streams:
        """A leader of Consul says which streams are connected, but not why the others are not."""
        leader = self._routes.leader()
        meta = leader and self._router.server_at(leader.datacenter, leader.address)
        if meta and not meta.has(Capability.REPORTS):
            request = PeeringQuery(datacenter=self._context.datacenter, token=token)
            with suppress(ProconsulError, TimeoutError):
                async with asyncio.timeout(LEADER_S):
                    rows = (await self._context.call(methods.PEERING_LIST, request)).peerings or ()
                return {
                    row.id: facts.StreamReport(
                        is_connected=True,
                        imported=tuple(
                            (row.stream_status and row.stream_status.imported_services) or ()
                        ),
                    )
                    for row in rows
                    if row.state == ACTIVE
                }
        return {}

    def local_side(self) -> facts.LocalSide:
        """Returns our side of all peerings."""
        context = self._context
        local = facts.read_local_side(self._store, context.datacenter, context.unix_ns() / 1e9)
        names_site = MATCH_DESTINATION in nameable_sides(context)
        return replace(local, scope=Scope(context.datacenter)) if names_site else local

    def _diagnose(self, streams: Streams, authorizer: Authorizer) -> Steps[PeeringReport]:
        store = self._store
        here = self._context.datacenter
        rows = []
        names: dict[str, set[str]] = {}
        default_allows = self._context.config.acl.allows_calls_by_default
        reader = facts.ServiceReader(store, here, authorizer, default_allows=default_allows)
        if peerings := store.peerings.all().value:
            local = self.local_side()
            called = yield from reader.called()
            intended = yield from reader.intended()
            gateways = yield from read_gateway_rules(store)
            for peering in peerings:
                connection = facts.read_connection(store, peering, streams.get(peering.id))
                key = go_lower(peering.name)
                services = yield from reader.read(
                    connection, called.get(key, set()), intended.get(key, set())
                )
                services.route_problem = yield from route_problem(store, peering, gateways)
                dialed = peering.peer_server_name.lower() if peering.is_live else ""
                names[peering.name] = {dialed, *services.mesh_names} - {""}
                trust = facts.read_trust(store, peering.name)
                rows.append(diagnose(local, connection, trust, services))
        entry = store.config_entries.of_type(ExportedServicesConfigEntry, EXPORTS_NAME).value
        exported = entry.services if entry and entry.can_read(authorizer) else None
        consumers = {to.peer for service in exported or () for to in service.consumers or ()}
        unknown = sorted(consumers - {"", *(peering.name for peering in peerings)})
        found = *unknown_peers(here, unknown), *same_identities(here, names)
        return PeeringReport(tuple(rows), tuple(map(FindingRow.of, found)))

    def subsystem(self) -> Subsystem:
        """Returns the endpoint for agents, and those for other servers."""

        async def status(request: DCSpecificRequest, call: Call) -> ServerReport:
            if not call.authorizer.peering_read():
                raise PermissionDeniedError(_NEEDS)
            return (await self.report(request.token, call.authorizer)).encoded()

        async def unfiltered(_request: DCSpecificRequest, _call: Call) -> ServerReport:
            if not self._context.config.verifies_calling_servers:
                raise PermissionDeniedError(f"{_NEEDS}, because servers' names are not verified")
            return (await self.report("", EVERYTHING)).encoded()

        async def streams(request: InspectRequest, _call: Call) -> ServerReport:  # noqa: ASYNC124 - as all handlers
            if not self._context.is_leader:
                raise NoLeaderError
            return ServerReport(to_json(self._own_streams(is_quiet=request.is_quiet)).decode())

        return Subsystem(
            [
                Endpoint(methods.INTERNAL_PEERING_STATUS, Cost.ROWS, status),
                Endpoint(
                    methods.INTERNAL_UNFILTERED_PEERING_STATUS,
                    Cost.ROWS,
                    unfiltered,
                    needs_token=False,
                ),
                Endpoint(methods.INTERNAL_PEER_STREAMS, Cost.ROWS, streams, needs_token=False),
            ]
        )


def _reports(server: ServerMeta) -> bool:
    return server.has(Capability.REPORTS)


def _denied(datacenter: str, reason: str) -> PeeringReport:
    return _unchecked(datacenter, reason, investigate("ask again with such a token"))


def _unchecked(datacenter: str, reason: str, remedy: Remedy) -> PeeringReport:
    reason = f"the peerings of {datacenter} were not checked: {reason}"
    finding = causes.UNCHECKED.found(reason, remedy=remedy)
    return PeeringReport(problems=(FindingRow.of(finding),))
