"""The operations for ACL tokens."""

from proconsul.domain.acl.types import ACLToken, ACLTokenListStub
from proconsul.interfaces.http.acl import endpoints, tokens
from proconsul.interfaces.http.operation import (
    NOT_FOUND,
    PRESENCE,
    ApiOperation,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import CAS, CHANGED
from proconsul.interfaces.http.shapes.acl import BootstrapOptions, BootstrapToken, ExpandedToken
from proconsul.rpc.table import Cost

_BRANCH = QueryParameter("branch", str, "Returns this branch's copy, whose secret works only there")

OPERATIONS = (
    ApiOperation(
        id="acl.bootstrap",
        route="PUT /v1/acl/bootstrap",
        handler=endpoints.bootstrap,
        cost=Cost.WRITE,
        description=(
            "Creates the first management token, and returns it. The body may choose a UUID as "
            "`BootstrapSecret`. It works once, and [then gets "
            "403](../how-to/runbooks/lost-token.md#bootstrap-again)."
        ),
        needs=[],
        traits=Trait.NEEDS_ACLS | Trait.IGNORES_NAMESPACE,
        body=BootstrapOptions | None,
        returns=BootstrapToken,
    ),
    ApiOperation(
        id="acl.create_token",
        route="PUT /v1/acl/token",
        handler=tokens.create_token,
        cost=Cost.WRITE,
        description="Creates a token, and returns it.",
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        body=ACLToken,
        returns=ACLToken,
        example_body=(
            '{"Description": "web", "ServiceIdentities": [{"ServiceName": "web"}], '
            '"ExpirationTTL": "8h"}'
        ),
    ),
    ApiOperation(
        id="acl.tokens",
        route="GET /v1/acl/tokens",
        handler=tokens.tokens,
        cost=Cost.ROWS,
        description="Lists the tokens.",
        needs=["acl:read"],
        acl_note="Secrets are hidden without `acl:write`.",
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS,
        parameters=[
            QueryParameter(
                "policy",
                str,
                "Only tokens with the policy of this ID. Give at most one of these four parameters",
            ),
            QueryParameter("role", str, "Only tokens with the role of this ID"),
            QueryParameter("authmethod", str, "Only tokens from this auth method"),
            QueryParameter("servicename", str, "Only tokens with the identity of this service"),
        ],
        returns=list[ACLTokenListStub],
    ),
    ApiOperation(
        id="acl.token",
        route="GET /v1/acl/token/:accessor_id",
        handler=tokens.token,
        cost=Cost.POINT,
        description="Returns a token, or 403 if it is unknown.",
        needs=["acl:read"],
        acl_note="Secrets are hidden without `acl:write`.",
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS,
        parameters=[
            _BRANCH,
            QueryParameter(
                "expanded",
                PRESENCE,
                "Adds `ExpandedPolicies` and `ExpandedRoles`",
                returns=ExpandedToken,
            ),
        ],
        returns=ACLToken,
    ),
    ApiOperation(
        id="acl.update_token",
        route="PUT /v1/acl/token/:accessor_id",
        handler=tokens.update_token,
        cost=Cost.WRITE,
        description="Replaces a token, and returns it.",
        needs=["acl:write"],
        parameters=[CAS],
        traits=Trait.NEEDS_ACLS,
        body=ACLToken,
        returns=ACLToken,
        statuses=[CHANGED],
        example_body='{"Description": "web", "Policies": [{"Name": "web"}]}',
    ),
    ApiOperation(
        id="acl.delete_token",
        route="DELETE /v1/acl/token/:accessor_id",
        handler=tokens.delete_token,
        cost=Cost.WRITE,
        description="Deletes a token.",
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        returns=bool,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="acl.clone_token",
        route="PUT /v1/acl/token/:accessor_id/clone",
        handler=tokens.clone_token,
        cost=Cost.WRITE,
        description=(
            "Creates a token with the permissions of another, and returns it. Only the "
            "`Description` of the body is used."
        ),
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        body=ACLToken,
        returns=ACLToken,
        example_body='{"Description": "the successor"}',
    ),
    ApiOperation(
        id="acl.own_token",
        route="GET /v1/acl/token/self",
        handler=tokens.own_token,
        cost=Cost.POINT,
        description="Returns the token of the request.",
        needs=[],
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS | Trait.IGNORES_NAMESPACE,
        parameters=[_BRANCH],
        returns=ACLToken,
    ),
)
