"""The operations for intentions."""

from typing import Literal

from proconsul.domain.mesh.intentions.types import Intention
from proconsul.interfaces.http import intention_check, intentions
from proconsul.interfaces.http.operation import (
    ABSENT,
    PRESENCE,
    ApiOperation,
    Deferred,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    CAS,
    CHANGED,
    DESTINATION,
    SOURCE,
)
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.interfaces.http.shapes.mesh import IntentionCheckResult, IntentionSides, NameMistake
from proconsul.rpc.table import Cost

_ADVICE = "proconsul.interfaces.http.diagnostics.intention_advice"

OPERATIONS = (
    ApiOperation(
        id="intention.list",
        route="GET /v1/connect/intentions",
        handler=intentions.list_all,
        cost=Cost.ROWS,
        description=(
            "Lists the intentions, the highest precedence first. Each has `SourceName`, "
            "`DestinationName`, `Precedence`, and an `Action` or `Permissions`. One with a "
            "`DestinationDatacenter` or a `DestinationGroup` applies only in its `CoveredDatacenters`."
        ),
        needs=[],
        filtered_by=["intention:read on the destination"],
        acl_note="The same on the source is enough, too.",
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[Intention],
    ),
    ApiOperation(
        id="intention.put",
        route="PUT /v1/connect/intentions/exact",
        handler=intentions.put_exact,
        cost=Cost.ROWS,
        description=(
            "Creates or replaces the intention between two services. The body has `Action` or "
            "`Permissions`, and a `Description`, [as in a config "
            "entry](config-entries.md#service-intentions-sources). The source may be "
            "`dc:DATACENTER/SERVICE` or `branches:SERVICE`, and the destination `dc:DATACENTER/SERVICE` "
            "or `group:GROUP/SERVICE`. The same holds for reading and deleting."
        ),
        needs=["intention:write on the destination"],
        parameters=[SOURCE, DESTINATION, CAS],
        body=Intention,
        returns=bool,
        statuses=[CHANGED],
        example_query="source=shop&destination=db",
        example_body='{"Action": "allow"}',
    ),
    ApiOperation(
        id="intention.get",
        route="GET /v1/connect/intentions/exact",
        handler=intentions.get_exact,
        cost=Cost.ROWS,
        description="Returns the intention between two services, or 404.",
        needs=["intention:read on the destination"],
        supports=Supports.DC | Supports.CONSISTENCY,
        parameters=[SOURCE, DESTINATION],
        returns=Intention,
        statuses=[ABSENT],
        example_query="source=shop&destination=db",
    ),
    ApiOperation(
        id="intention.delete",
        route="DELETE /v1/connect/intentions/exact",
        handler=intentions.delete_exact,
        cost=Cost.ROWS,
        description="Deletes the intention between two services.",
        needs=["intention:write on the destination"],
        parameters=[SOURCE, DESTINATION, CAS],
        returns=bool,
        statuses=[CHANGED],
        example_query="source=shop&destination=db",
    ),
    ApiOperation(
        id="intention.check",
        route="GET /v1/connect/intentions/check",
        handler=intention_check.check,
        cost=Cost.ROWS,
        description=(
            "Says whether intentions allow a connection. The response has `Allowed`. An intention "
            "with `Permissions` counts as a denial. The source may be `peer:PEER/SERVICE` or "
            "`branches:SERVICE`, and either side may be `dc:DATACENTER/SERVICE`. That needs "
            "`intention:read`, and uses this agent's default policy. A branch cannot tell for a "
            "destination in another datacenter, and responds with 400."
        ),
        needs=["service:read on the destination"],
        supports=Supports.DC | Supports.CONSISTENCY,
        parameters=[
            SOURCE,
            DESTINATION,
            QueryParameter("source-type", str, "Only `consul`, the default"),
            QueryParameter("requests", PRESENCE, "Adds `Access`, the decision about HTTP requests"),
            QueryParameter(
                "port", int, "The port of a device. It is an error if no instance has it"
            ),
            QueryParameter("udp", PRESENCE, "Makes `port` one of UDP"),
        ],
        returns=IntentionCheckResult,
        example_query="source=shop&destination=db",
    ),
    ApiOperation(
        id="intention.mistakes",
        route="GET /v1/internal/intentions/mistakes",
        handler=Deferred(_ADVICE, "mistakes"),
        cost=Cost.ROWS,
        description=(
            "Lists the names that contain a datacenter, group or peer, such as `plc.dc1`, although no "
            "service has such a name. `intention check` and `intention disconnect` refuse these."
        ),
        needs=[],
        acl_note="It looks up the services with the caller's token.",
        parameters=[
            QueryParameter("source", list[str], "The name of a caller. It may be repeated"),
            QueryParameter(
                "destination", list[str], "That of a called service. It may be repeated"
            ),
            QueryParameter("entry", PRESENCE, "The advice is for a config entry"),
        ],
        returns=list[NameMistake],
        example_query="destination=plc.dc1",
    ),
    ApiOperation(
        id="intention.narrowest",
        route="GET /v1/internal/intentions/narrowest",
        handler=Deferred(_ADVICE, "narrowest"),
        cost=Cost.ROWS,
        description=(
            "Returns the sides of the narrowest intention that would allow a call. Each service is in "
            "this datacenter, unless it is `dc:DATACENTER/SERVICE`."
        ),
        needs=[],
        parameters=[SOURCE, DESTINATION],
        returns=IntentionSides,
        example_query="source=shop&destination=db",
    ),
    ApiOperation(
        id="intention.match",
        route="GET /v1/connect/intentions/match",
        handler=intentions.match,
        cost=Cost.ROWS,
        description=(
            "Returns the intentions that apply to services, including wildcards. They are listed "
            "by name, in the order of evaluation. A destination gets those that its datacenter "
            "enforces. That is the one that is asked, unless the name is `dc:DATACENTER/SERVICE`."
        ),
        needs=["intention:read on the destination"],
        acl_note="With `by=source`, it is needed on the source.",
        supports=Supports.READ_OPTIONS | Supports.CACHED,
        parameters=[
            QueryParameter(
                "by",
                Literal["source", "destination"],
                "`source` or `destination`",
                is_required=True,
            ),
            QueryParameter("name", list[str], "A service. It may be repeated", is_required=True),
        ],
        returns=dict[str, list[Intention] | None],
        example_query="by=destination&name=db",
    ),
    ApiOperation(
        id="intention.create",
        route="POST /v1/connect/intentions",
        handler=intentions.create,
        cost=Cost.ROWS,
        description=(
            "Creates an intention with an ID, as older clients do. It returns the `ID`. The body "
            "may also have `Description` and `Meta`. The names may include sites, as in "
            "`dc:DATACENTER/SERVICE`."
        ),
        needs=["intention:write on the destination"],
        body=Intention,
        returns=WrittenID,
        example_body='{"SourceName": "billing", "DestinationName": "db", "Action": "allow"}',
    ),
    ApiOperation(
        id="intention.get_by_id",
        route="GET /v1/connect/intentions/:intention_id",
        handler=intentions.get,
        cost=Cost.ROWS,
        description="Returns an intention by its ID, or 404.",
        needs=["intention:read on the destination"],
        acl_note="The same on the source is enough, too.",
        supports=Supports.DC | Supports.CONSISTENCY,
        returns=Intention,
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="intention.update_by_id",
        route="PUT /v1/connect/intentions/:intention_id",
        handler=intentions.update,
        cost=Cost.ROWS,
        description="Replaces an intention by its ID.",
        needs=["intention:write on the destination"],
        parameters=[CAS],
        body=Intention,
        returns=WrittenID,
        statuses=[CHANGED],
        example_body='{"SourceName": "shop", "DestinationName": "db", "Action": "deny"}',
    ),
    ApiOperation(
        id="intention.delete_by_id",
        route="DELETE /v1/connect/intentions/:intention_id",
        handler=intentions.delete,
        cost=Cost.ROWS,
        description="Deletes an intention by its ID.",
        needs=["intention:write on the destination"],
        parameters=[CAS],
        returns=bool,
        statuses=[CHANGED],
    ),
)
