"""The operations for prepared queries."""

from proconsul.domain.base import Uint64
from proconsul.domain.queries.types import PreparedQuery
from proconsul.interfaces.http import prepared_query
from proconsul.interfaces.http.operation import (
    ABSENT,
    NOT_FOUND,
    ApiOperation,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import (
    NEAR,
)
from proconsul.interfaces.http.shapes.catalog import PreparedQueryExplanation, PreparedQueryResult
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="query.create",
        route="POST /v1/query",
        handler=prepared_query.create,
        cost=Cost.ROWS,
        description=(
            "Creates a prepared query, which is a stored search for healthy instances. It returns "
            "its `ID`."
        ),
        needs=["query:write on the query"],
        acl_note="A query that has no name and is no template needs a `Session` instead.",
        supports=Supports.DC,
        body=PreparedQuery,
        returns=WrittenID,
        example_body='{"Name": "nearest", "Service": {"Service": "web", "Failover": {"NearestN": 2}}}',
    ),
    ApiOperation(
        id="query.list",
        route="GET /v1/query",
        handler=prepared_query.list_all,
        cost=Cost.ROWS,
        description="Lists the prepared queries.",
        needs=[],
        filtered_by=["query:read on the query"],
        acl_note="Queries without a name, and stored tokens, need `acl:write`.",
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[PreparedQuery],
    ),
    ApiOperation(
        id="query.get",
        route="GET /v1/query/:query_id",
        handler=prepared_query.get,
        cost=Cost.ROWS,
        description="Returns a list with one prepared query. An unknown ID gets 404.",
        needs=["query:read on the query"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.ERRORS_HAVE_INDEX,
        returns=list[PreparedQuery],
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="query.update",
        route="PUT /v1/query/:query_id",
        handler=prepared_query.update,
        cost=Cost.ROWS,
        description="Replaces a prepared query.",
        needs=["query:write on the query"],
        supports=Supports.DC,
        body=PreparedQuery,
        returns=None,
        example_body='{"Name": "nearest", "Service": {"Service": "web", "OnlyPassing": true}}',
    ),
    ApiOperation(
        id="query.delete",
        route="DELETE /v1/query/:query_id",
        handler=prepared_query.delete,
        cost=Cost.ROWS,
        description="Deletes a prepared query.",
        needs=["query:write on the query"],
        supports=Supports.DC,
        returns=None,
    ),
    ApiOperation(
        id="query.execute",
        route="GET /v1/query/:query/execute",
        handler=prepared_query.execute,
        cost=Cost.ROWS,
        description=(
            "Runs a prepared query, by its name or ID. `Nodes` has rows as in "
            "`/v1/health/service`, `Datacenter` or `PeerName` says where they are, and `Failovers` "
            "counts the other places that were tried."
        ),
        needs=[],
        filtered_by=["node:read on the node", "service:read on the service"],
        acl_note="If the query has a `Token`, its permissions count instead.",
        supports=Supports.DC | Supports.CONSISTENCY | Supports.CACHED,
        traits=Trait.ERRORS_HAVE_INDEX | Trait.ALLOW_BY_PATH,
        parameters=[
            NEAR,
            QueryParameter("limit", Uint64, "The most instances to return"),
            QueryParameter("connect", bool, "`true` returns proxies and native instances"),
            QueryParameter(
                "labels",
                bool,
                "Adds `IgnoresLabels` if the query names no tag and no metadata. Otherwise, with `connect`,"
                " adds the `GatewaySubset` by which another datacenter's gateways keep to the query, and"
                " `IsSubsetServed` if all of them know it",
            ),
        ],
        returns=PreparedQueryResult,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="query.explain",
        route="GET /v1/query/:query/explain",
        handler=prepared_query.explain,
        cost=Cost.ROWS,
        description="Returns the `Query` that a name would run, with its template filled in.",
        needs=["query:read on the query"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.ERRORS_HAVE_INDEX | Trait.ALLOW_BY_PATH,
        returns=PreparedQueryExplanation,
        statuses=[NOT_FOUND],
    ),
)
