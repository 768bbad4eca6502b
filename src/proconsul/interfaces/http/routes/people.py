"""The operations for people."""

from proconsul.domain.acl.ssh_access import EntranceRoster, SshChange, SshChangeReport
from proconsul.domain.mesh.ca.people import (
    IdentityReport,
    PersonAddition,
    PersonList,
    PersonRemovalReport,
)
from proconsul.interfaces.http import people
from proconsul.interfaces.http.operation import (
    NOT_IMPLEMENTED,
    PRESENCE,
    ApiOperation,
    QueryParameter,
    Supports,
)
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
            "`Identities` for which the primary has signed her certificates. A person whose last token "
            "has `Expired` stays listed until she is removed. `Ssh` has her keys."
        ),
        needs=["acl:read"],
        returns=PersonList,
    ),
    ApiOperation(
        id="operator.add_person",
        route="PUT /v1/operator/people/add",
        handler=people.add,
        cost=Cost.WRITE,
        description=(
            "Gives a person a token. The response has the `Token`, its `Roles`, and whether she "
            "`KeepsRoles`. Other roles than she has end all her earlier tokens, which `EndedTokens` "
            "counts. A caller cannot change her own roles."
        ),
        needs=["acl:write"],
        parameters=[
            QueryParameter(
                "name",
                str,
                "The person's name. If it is empty, a dry run checks only the roles",
                is_required=True,
            ),
            QueryParameter(
                "role",
                list[str],
                "A role that exists, as after `people roles`. Default: her present ones, or `people-read`",
            ),
            QueryParameter("ttl", str, f"The token's lifetime. Default: `{people.DEFAULT_TTL}`"),
            QueryParameter(
                "as-service", PRESENCE, "Lets her dial under the name of a registered service"
            ),
            QueryParameter("dry-run", PRESENCE, "Changes nothing"),
        ],
        returns=PersonAddition,
        statuses=[NOT_IMPLEMENTED],
        example_query="name=ada&role=people-dial&dry-run",
    ),
    ApiOperation(
        id="operator.set_ssh_access",
        route="PUT /v1/operator/people/ssh",
        handler=people.set_ssh_access,
        cost=Cost.WRITE,
        description=(
            "Lets a person come in by the SSH entrances. She gets no token, and keeps each setting "
            "that the body leaves out. `Keys` replaces all her keys, and `ExpiresS` is a Unix time. "
            "Another `Identity` ends her tokens. The response has her `Access`, and the `Earlier` one."
        ),
        needs=["acl:write"],
        parameters=[QueryParameter("dry-run", PRESENCE, "Changes nothing")],
        body=SshChange,
        returns=SshChangeReport,
        statuses=[NOT_IMPLEMENTED],
        example_query="dry-run",
        example_body=(
            '{"Name": "carl", "Identity": "contractor", "Keys": ["ssh-ed25519 '
            'AAAAC3NzaC1lZDI1NTE5AAAAIP4/RXLAdbgAbZMwkTl2mEDwBEERGyZbfE0xMMOQaCm5"]}'
        ),
    ),
    ApiOperation(
        id="entrance.people",
        route="GET /v1/entrance/people",
        handler=people.roster,
        cost=Cost.ROWS,
        description=(
            "Lists the people who have SSH keys. Each may call until the Unix time `ExpiresS`, and "
            "with an `AuthMethod` only until `SignedInUntilS`."
        ),
        needs=["the token of an SSH entrance"],
        supports=Supports.BLOCKING | Supports.CONSISTENCY,
        returns=EntranceRoster,
        statuses=[NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="operator.restrict_identities",
        route="PUT /v1/operator/people/restrict",
        handler=people.restrict,
        cost=Cost.WRITE,
        description=(
            "Makes intentions from `*` and the default policy stop admitting identities of people. The "
            "response lists those that are `Restricted` now, and the `Outdated` datacenters, whose "
            "proxies still admit them. The name of a service is refused."
        ),
        needs=["acl:write"],
        parameters=[
            QueryParameter("identity", list[str], "An identity", is_required=True),
            QueryParameter("only-new", PRESENCE, "Skips services, and identities that have a role"),
            QueryParameter("undo", PRESENCE, "Lets `*` and the default policy admit them again"),
        ],
        returns=IdentityReport,
        statuses=[NOT_IMPLEMENTED],
        example_query="identity=contractor&only-new",
    ),
    ApiOperation(
        id="operator.remove_person",
        route="PUT /v1/operator/people/remove",
        handler=people.remove,
        cost=Cost.WRITE,
        description=(
            "Ends a person's tokens, certificates and open connections. The response has the "
            "`Person` as she was, the `Providers` that may let her sign in again, and the "
            "`Outdated` datacenters, whose servers do not enforce it. **Check `Known`:** it is false "
            "if no site has reported that it knows the name. `Similar` then has the people who may have "
            "been meant, and `Unanswered` the sites that did not say."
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
