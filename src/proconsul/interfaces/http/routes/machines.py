"""The operations for the agents' CA and the enrolled machines."""

from proconsul.domain.enrolment.agent_ca import RotationStatus
from proconsul.domain.enrolment.device_reports import DeviceReport
from proconsul.domain.enrolment.retirement import RetirementResult, RetireRequest
from proconsul.domain.enrolment.token_claims import ClaimResult, TokenClaim
from proconsul.domain.federation.machines import MachineList, RevocationReport
from proconsul.interfaces.http import agent_ca, machines
from proconsul.interfaces.http.operation import (
    PRESENCE,
    REFUSED,
    ApiOperation,
    Deferred,
    QueryParameter,
    Supports,
)
from proconsul.rpc.table import Cost

_BRANCH = QueryParameter(
    "branch", PRESENCE, "`node` is a branch, and calls may fail over to it for these names"
)

OPERATIONS = (
    ApiOperation(
        id="operator.agent_ca",
        route="GET /v1/operator/agent-ca",
        handler=agent_ca.status,
        cost=Cost.EVERYBODY,
        description=(
            "Reports the state of the agents' managed CA. The response has a `Phase` (`trust`, "
            "`reissue`, `retire` or `stable`), the IDs of the trusted `Roots`, the number of "
            "agents that have `Confirmed`, and the lists `Waiting` and `Skipped` with `Name` and "
            "`Reason`."
        ),
        needs=["operator:read"],
        returns=RotationStatus,
    ),
    ApiOperation(
        id="operator.rotate_agent_ca",
        route="PUT /v1/operator/agent-ca/rotate",
        handler=agent_ca.rotate,
        cost=Cost.WRITE,
        description=(
            "Starts to replace the root of the managed CA. It returns `true` if a "
            "[rotation](../how-to/certificates.md#rotate-the-agents-ca) is now in progress."
        ),
        needs=["operator:write"],
        parameters=[
            QueryParameter(
                "replaces",
                str,
                "The ID of the root. A rotation starts only if it is the only root, so the request "
                "can be repeated",
            ),
            QueryParameter(
                "skip", str, "Datacenters and agents not to wait for, such as `dc3,dc1/web7`"
            ),
        ],
        returns=bool,
        example_query="replaces=$ROOT_ID",
    ),
    ApiOperation(
        id="machine.list",
        route="GET /v1/operator/machines",
        handler=Deferred("proconsul.interfaces.http.diagnostics.machines", "list_all"),
        cost=Cost.EVERYBODY,
        description=(
            "Lists the enrolled machines of all datacenters. Each of the `Machines` has "
            "`Datacenter`, `Node`, `Roles`, `Keys`, `Invitation`, its granted `Services`, a "
            "[`State`](../how-to/machines.md#list-the-machines), and the times `Enrolled` and "
            "`Ended`. `Managed` is false without the managed CA. "
            "`BranchServices` has the names that were granted to the `Branches`."
        ),
        needs=["operator:read"],
        supports=Supports.DC,
        parameters=[
            QueryParameter("stale", PRESENCE, "Any server may answer, also without a leader"),
            QueryParameter(
                "contacts",
                PRESENCE,
                "Asks all datacenters for the [`Contact`](../how-to/machines.md#list-the-machines) "
                "of each active machine: its `Status`, `Address`, `Version` and `LastSeen`",
            ),
        ],
        returns=MachineList,
    ),
    ApiOperation(
        id="machine.grant_services",
        route="PUT /v1/operator/machines/services",
        handler=machines.grant,
        cost=Cost.WRITE,
        description=(
            "Grants service names to a machine. It returns the names that the machine has "
            "afterwards."
        ),
        needs=["acl:write"],
        parameters=[
            QueryParameter("node", str, "`NODE` or `DATACENTER/NODE`", is_required=True),
            QueryParameter("services", str, "The names, separated by commas", is_required=True),
            _BRANCH,
        ],
        returns=list[str],
        example_query="node=dc1/app1&services=api",
    ),
    ApiOperation(
        id="machine.withdraw_services",
        route="DELETE /v1/operator/machines/services",
        handler=machines.withdraw,
        cost=Cost.WRITE,
        description=(
            "Withdraws service names from a machine, and ends its tokens, certificates and open "
            "connections for them. It returns the names that the machine has afterwards."
        ),
        needs=["acl:write"],
        parameters=[
            QueryParameter("node", str, "`NODE` or `DATACENTER/NODE`", is_required=True),
            QueryParameter("services", str, "The names, separated by commas", is_required=True),
            _BRANCH,
            QueryParameter("keep-connections", PRESENCE, "Closes no open connections of the mesh"),
        ],
        returns=list[str],
        example_query="node=dc1/app1&services=billing",
    ),
    ApiOperation(
        id="machine.devices",
        route="GET /v1/operator/machines/devices",
        handler=machines.devices,
        cost=Cost.EVERYBODY,
        description=(
            "Reports the `State` of each [declared device](../how-to/services.md#declare-a-sites-devices) "
            "of a site: `served`, `down`, `not served` or `unknown`, with a `Reason`."
        ),
        needs=["operator:read"],
        parameters=[
            QueryParameter(
                "site", str, "A datacenter. Default: the agent's, or else the first with devices"
            )
        ],
        returns=DeviceReport,
    ),
    ApiOperation(
        id="machine.grant_devices",
        route="PUT /v1/operator/machines/devices",
        handler=machines.grant_devices,
        cost=Cost.WRITE,
        description="Names a machine to serve its site's declared devices. It returns its new networks.",
        needs=["acl:write"],
        parameters=[
            QueryParameter("node", str, "`NODE` or `DATACENTER/NODE`", is_required=True),
            QueryParameter(
                "networks",
                str,
                "Separated by commas. They replace the earlier ones",
                is_required=True,
            ),
        ],
        returns=list[str],
        example_query="node=dc1/app1&networks=192.168.1.0/24",
    ),
    ApiOperation(
        id="machine.withdraw_devices",
        route="DELETE /v1/operator/machines/devices",
        handler=machines.withdraw_devices,
        cost=Cost.WRITE,
        description="Stops a machine from serving declared devices. It returns an empty list.",
        needs=["acl:write"],
        parameters=[QueryParameter("node", str, "`NODE` or `DATACENTER/NODE`", is_required=True)],
        returns=list[str],
        example_query="node=dc1/app1",
    ),
    ApiOperation(
        id="machine.claim_tokens",
        route="PUT /v1/internal/machine-tokens",
        handler=machines.claim_tokens,
        cost=Cost.WRITE,
        description=(
            "Passes a machine's signed claim for its tokens to the primary. Only `services add` "
            "and `services remove` use it."
        ),
        needs=["agent:write on the agent"],
        body=TokenClaim,
        returns=ClaimResult,
    ),
    ApiOperation(
        id="machine.retire",
        route="PUT /v1/internal/machine-retirement",
        handler=machines.retire,
        cost=Cost.WRITE,
        description=(
            "Passes a machine's signed request to be retired to its leader. Only `reset` uses it. "
            "Without the managed CA, it only takes a server's vote, and needs `operator:write` instead."
        ),
        needs=["agent:write on the agent"],
        body=RetireRequest,
        returns=RetirementResult,
    ),
    ApiOperation(
        id="machine.revoke",
        route="PUT /v1/operator/machines/revoke",
        handler=machines.revoke,
        cost=Cost.WRITE,
        description=(
            "Revokes a machine. The response has the `Machine`, the `ClosedInvitation`, the "
            "datacenters that have `Confirmed`, a reason for each `Unconfirmed` one, and the "
            "`Exposures` that remain, with `Description` and `Commands`. It may be repeated. A "
            "refusal gets 409, with the reason and the remedy."
        ),
        needs=["operator:write", "acl:write"],
        supports=Supports.DC,
        parameters=[
            QueryParameter("node", str, "`NODE` or `DATACENTER/NODE`", is_required=True),
            QueryParameter(
                "key",
                str,
                "The beginning of the machine's key. Give it when you repeat a request, so that no "
                "successor is revoked",
            ),
            QueryParameter("force", PRESENCE, "Revokes it even if its datacenter needs it"),
            QueryParameter("keep-invitation", PRESENCE, "Leaves its invitation open"),
            QueryParameter("keep-connections", PRESENCE, "Closes no open connections of the mesh"),
            QueryParameter("dry-run", PRESENCE, "Changes nothing"),
        ],
        returns=RevocationReport,
        statuses=[REFUSED],
        example_query="node=dc1/app1&dry-run",
    ),
)
