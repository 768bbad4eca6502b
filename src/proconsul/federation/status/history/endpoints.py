"""What a server last knew of other datacenters. Consul lacks these endpoints."""

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.federation import history as h
from proconsul.federation.status.history.recorder import Recorder
from proconsul.federation.status.history.service_names import ServiceNames
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.steps import filter_rows


def history(
    context: ServerContext,
    tokens: TokenResolver,
    recorder: Recorder,
    names: ServiceNames,
) -> Subsystem:
    """Returns the endpoints, and the loops that every server runs."""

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

    return Subsystem(
        [
            Endpoint(methods.FEDERATION_LAST_KNOWN, Cost.ROWS, last_known),
            Endpoint(methods.FEDERATION_SERVICE_NAMES, Cost.ROWS, names.respond),
        ],
        loops={"history": recorder.run, "service-names": names.run},
    )
