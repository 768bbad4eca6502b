"""The operations for the tokens and rules from before Consul 1.4."""

from proconsul.domain.acl.legacy import ACL
from proconsul.interfaces.http.acl import endpoints, legacy
from proconsul.interfaces.http.operation import (
    TEXT,
    ApiOperation,
    Media,
    Supports,
    Trait,
)
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="acl.create_legacy_token",
        route="PUT /v1/acl/create",
        handler=legacy.create,
        cost=Cost.WRITE,
        description=(
            "Creates a legacy token, as clients before Consul 1.4 do. It returns the secret as "
            "`ID`. `Type` is `client` or `management`, and every name in `Rules` is a prefix."
        ),
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        body=ACL | None,
        returns=WrittenID,
        example_body='{"Name": "old", "Type": "client", "Rules": "key \\"app/\\" { policy = \\"read\\" }"}',
    ),
    ApiOperation(
        id="acl.update_legacy_token",
        route="PUT /v1/acl/update",
        handler=legacy.update,
        cost=Cost.WRITE,
        description="Replaces a legacy token.",
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        body=ACL,
        returns=WrittenID,
        example_body='{"ID": "$LEGACY_SECRET", "Name": "old", "Rules": ""}',
    ),
    ApiOperation(
        id="acl.legacy_token",
        route="GET /v1/acl/info/:legacy_secret",
        handler=legacy.info,
        cost=Cost.POINT,
        description="Returns a list with one legacy token, or an empty one.",
        needs=[],
        supports=Supports.BLOCKING | Supports.CONSISTENCY,
        traits=Trait.NEEDS_ACLS,
        returns=list[ACL],
    ),
    ApiOperation(
        id="acl.legacy_tokens",
        route="GET /v1/acl/list",
        handler=legacy.every,
        cost=Cost.ROWS,
        description="Lists the legacy tokens, with their secrets.",
        needs=["acl:write"],
        supports=Supports.BLOCKING | Supports.CONSISTENCY,
        traits=Trait.NEEDS_ACLS,
        returns=list[ACL],
    ),
    ApiOperation(
        id="acl.clone_legacy_token",
        route="PUT /v1/acl/clone/:legacy_secret",
        handler=legacy.clone,
        cost=Cost.WRITE,
        description="Copies a legacy token. It returns the new secret as `ID`.",
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        returns=WrittenID,
    ),
    ApiOperation(
        id="acl.delete_legacy_token",
        route="PUT /v1/acl/destroy/:legacy_secret",
        handler=legacy.destroy,
        cost=Cost.WRITE,
        description="Deletes a legacy token.",
        needs=["acl:write"],
        traits=Trait.NEEDS_ACLS,
        returns=bool,
    ),
    ApiOperation(
        id="acl.translate_rules",
        route="POST /v1/acl/rules/translate",
        handler=endpoints.translate_rules,
        cost=Cost.WRITE,
        description="Converts legacy rules to the present syntax. Both bodies are text.",
        needs=["acl:read"],
        traits=Trait.NEEDS_ACLS,
        body=TEXT,
        returns=Media("text/plain", may_be_absent=True),
        example_body='key "app/" { policy = "read" }',
    ),
    ApiOperation(
        id="acl.translate_token",
        route="GET /v1/acl/rules/translate/:legacy_accessor",
        handler=endpoints.translate_token,
        cost=Cost.POINT,
        description="Returns the rules of a legacy token in the present syntax.",
        needs=["acl:read"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.NEEDS_ACLS,
        returns=Media("text/plain", may_be_absent=True),
    ),
)
