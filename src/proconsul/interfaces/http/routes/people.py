"""The operations for people."""

from proconsul.domain.mesh.ca.people import PersonList, PersonRemovalReport
from proconsul.interfaces.http import people
from proconsul.interfaces.http.operation import PRESENCE, ApiOperation, QueryParameter
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="operator.people",
        route="GET /v1/operator/people",
        handler=people.list_all,
        cost=Cost.ROWS,
        description=(
            "Lists the [people](../how-to/people.md), as the primary knows them. Each has a `Name`, "
            "`Roles`, the number of `Active` tokens, her `LastSignIn` and `AuthMethods`, and the "
            "`Identities` for which the primary has signed her certificates."
        ),
        needs=["acl:read"],
        returns=PersonList,
    ),
    ApiOperation(
        id="operator.remove_person",
        route="PUT /v1/operator/people/remove",
        handler=people.remove,
        cost=Cost.WRITE,
        description=(
            "Ends a person's tokens, certificates and open connections. The response has the "
            "`Person` as she was, the `Providers` that may let her sign in again, and the "
            "`Outdated` datacenters, whose servers do not enforce it."
        ),
        needs=["acl:write"],
        parameters=[
            QueryParameter("name", str, "The person's name", is_required=True),
            QueryParameter("keep-connections", PRESENCE, "Closes no open connections of the mesh"),
            QueryParameter("dry-run", PRESENCE, "Changes nothing"),
        ],
        returns=PersonRemovalReport,
        example_query="name=ada&dry-run",
    ),
)
