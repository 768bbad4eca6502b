"""The operations for changing a federation."""

from proconsul.domain.diagnosis.alert_test import AlertTestReport
from proconsul.domain.enrolment.invitations import CreatedInvitation, InvitationSummary
from proconsul.domain.federation.arrival import KINDS, ArrivalReport
from proconsul.domain.federation.confinement import Confinement
from proconsul.domain.federation.promotion import PrimaryStatus, PromotionPlan
from proconsul.interfaces.http import (
    arrival,
    confinement,
    federation,
    invitations,
    promotion,
    relays,
)
from proconsul.interfaces.http.operation import (
    NOT_FOUND,
    NOT_IMPLEMENTED,
    PRESENCE,
    REFUSED,
    ApiOperation,
    Deferred,
    QueryParameter,
    Supports,
)
from proconsul.interfaces.http.shapes.operator import (
    FollowPrimaryResult,
    RelayTopology,
    SavedConflict,
)
from proconsul.rpc.table import Cost

_KEEP_CONNECTIONS = QueryParameter(
    "keep-connections", PRESENCE, "Closes no open connections of the mesh"
)
OPERATIONS = (
    ApiOperation(
        id="federation.invite",
        route="PUT /v1/operator/federation/invitation",
        handler=invitations.create,
        cost=Cost.WRITE,
        description=(
            "Creates an invitation. Only `Datacenter` is required; "
            "[Invitations](../how-to/add-a-site.md#invitations) has the defaults. It returns the invitation, "
            "its secret `Line`, and `Warnings` for the operator. `RetireAfter` is a duration for "
            "[autoscaling groups](../how-to/machines.md#autoscaling-groups). A new datacenter "
            "[may need](../how-to/add-a-site.md#choose-the-kind-of-site) `Branch` or `Full`. The "
            "response says whether it is `New`, and has its `Trust`: `branch` or `full`. "
            "`Replaces` names a [predecessor](../how-to/machines.md#replace-a-machine). The response "
            "then has its grants in `Services`, and its services in `Declared`."
        ),
        needs=["operator:write", "acl:write"],
        body=invitations.InvitationOptions,
        returns=CreatedInvitation,
        statuses=[REFUSED],
        example_body=(
            '{"Datacenter": "dc1", "Roles": ["client"], "Services": ["web"], "Uses": 3, "TTL": '
            '"1h"}'
        ),
    ),
    ApiOperation(
        id="federation.invitations",
        route="GET /v1/operator/federation/invitations",
        handler=invitations.list_all,
        cost=Cost.ROWS,
        description=(
            "Lists the invitations. Each has `ID`, `Datacenter`, `Roles`, `Uses` (the limit), "
            "`Servers` (how many a new datacenter awaits), `Services`, `Replaces`, `Nodes`, "
            "`Expires` and `Status`."
        ),
        needs=["acl:read"],
        supports=Supports.DC,
        returns=list[InvitationSummary],
    ),
    ApiOperation(
        id="federation.revoke_invitation",
        route="DELETE /v1/operator/federation/invitation/:invitation_id",
        handler=invitations.revoke,
        cost=Cost.WRITE,
        description="Revokes an invitation. An unknown ID gets 404.",
        needs=["acl:write"],
        supports=Supports.DC,
        returns=bool,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="federation.primary",
        route="GET /v1/operator/federation/primary",
        handler=promotion.primary,
        cost=Cost.ROWS,
        description=(
            "Says which datacenter is the primary. The response has `Primary`, `Epoch`, the "
            "leader's `Configured` primary, the number of `Conflicts`, and `Handover`: null, or "
            "`Target` and an `Error` that is empty while it is in progress."
        ),
        needs=["operator:read"],
        supports=Supports.DC,
        returns=PrimaryStatus,
    ),
    ApiOperation(
        id="federation.plan_promotion",
        route="GET /v1/operator/federation/promote/:datacenter",
        handler=promotion.plan_promotion,
        cost=Cost.POINT,
        description=(
            "Plans the promotion of a datacenter, and changes nothing. The plan has `Primary`, "
            "`Target`, the new `Epoch` (0 if there is nothing to do), and the lists `Refusals`, "
            "`Warnings` and `MayBeMissing`."
        ),
        needs=["operator:write", "acl:write"],
        parameters=[QueryParameter("force", PRESENCE, "Plans without the present primary")],
        returns=PromotionPlan,
    ),
    ApiOperation(
        id="federation.promote",
        route="PUT /v1/operator/federation/promote/:datacenter",
        handler=promotion.promote,
        cost=Cost.WRITE,
        description=(
            "Makes a datacenter the primary. It returns the plan, or 409 with the refusals. A "
            "forced [promotion](../how-to/runbooks/lost-primary.md#a-planned-change) is then done. "
            "A planned one has begun: follow it with `primary` in the current primary."
        ),
        needs=["operator:write", "acl:write"],
        parameters=[
            QueryParameter(
                "force",
                PRESENCE,
                "Promotes without the present primary. Its writes that were not replicated are missing",
            )
        ],
        returns=PromotionPlan,
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.conflicts",
        route="GET /v1/operator/federation/conflicts",
        handler=promotion.conflicts,
        cost=Cost.ROWS,
        description=(
            "Lists what a promotion replaced. Each item has `Epoch`, `Kind`, `Name`, `Difference`, "
            "`Superseded` and the saved `Row`, with secrets."
        ),
        needs=["operator:write", "acl:write"],
        supports=Supports.DC,
        returns=list[SavedConflict],
    ),
    ApiOperation(
        id="federation.discard_conflicts",
        route="DELETE /v1/operator/federation/conflicts",
        handler=promotion.discard_conflicts,
        cost=Cost.ROWS,
        description="Discards the saved conflicts.",
        needs=["operator:write", "acl:write"],
        supports=Supports.DC,
        returns=bool,
    ),
    ApiOperation(
        id="federation.follow_primary",
        route="PUT /v1/operator/federation/follow-primary",
        handler=federation.follow_primary,
        cost=Cost.WRITE,
        description=(
            "Makes a secondary accept a rebuilt primary. Its copies of ACLs and config entries are "
            "then replaced. The response says whether anything `Changed`."
        ),
        needs=["operator:write"],
        supports=Supports.DC,
        returns=FollowPrimaryResult,
    ),
    ApiOperation(
        id="federation.test_alerts",
        route="PUT /v1/operator/federation/test-alerts",
        handler=Deferred("proconsul.interfaces.http.diagnostics.alerts", "try_receivers"),
        cost=Cost.EVERYBODY,
        description=(
            "Has the leader send a test message to each [receiver of alerts](../how-to/monitoring.md), "
            "and one heartbeat. `Receivers` says for each whether it was `Delivered`, or has an `Error`."
        ),
        needs=["operator:write"],
        supports=Supports.DC,
        returns=AlertTestReport,
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.relays",
        route="GET /v1/operator/federation/relays",
        handler=relays.read,
        cost=Cost.POINT,
        description=(
            "Returns the [`Relays` and `Spokes`](../how-to/add-a-site.md#relays) as this datacenter knows "
            "them."
        ),
        needs=["operator:read"],
        returns=RelayTopology,
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.set_relays",
        route="PUT /v1/operator/federation/relays",
        handler=relays.change,
        cost=Cost.WRITE,
        description=(
            "Replaces the `Relays` if they are given, and adds and removes the spokes, and the "
            "[outbound-only and often offline](../how-to/add-a-site.md#add-a-site-behind-nat) datacenters. "
            "It returns the result, or 409 with the reason and the remedy."
        ),
        needs=["operator:write"],
        body=relays.RelaysChange,
        returns=RelayTopology,
        statuses=[REFUSED],
        example_body='{"Relays": []}',
    ),
    ApiOperation(
        id="federation.arrival",
        route="GET /v1/operator/federation/arrival",
        handler=arrival.report,
        cost=Cost.POINT,
        description=(
            "Reports which datacenters have the primary's present state of one kind of data. Send it "
            "after a write to learn [where that change is](../how-to/shared-data.md#see-where-a-change-is). "
            "`Sites` counts all datacenters, and `Pending` lists those whose servers have not confirmed it. "
            "An `Unknown` one may have it nevertheless, and waiting does not help for a `Final` one. If "
            "`History` differs between two responses, the primary was changed, recovered or restored, and "
            "may have lost the write."
        ),
        needs=[],
        acl_note=(
            "The names and reasons in `Pending` need `operator:read`. The kinds `membership` and "
            "`removed-people` need `acl:write`. A branch serves only `membership`."
        ),
        parameters=[
            QueryParameter("kind", str, f"One of `{'`, `'.join(KINDS)}`", is_required=True),
            QueryParameter("wait", str, "The longest wait, such as `30s`. The default is none"),
            QueryParameter("all", PRESENCE, "Also waits for datacenters that are known to be away"),
        ],
        returns=ArrivalReport,
        statuses=[NOT_IMPLEMENTED],
        example_query="kind=intentions",
    ),
    ApiOperation(
        id="federation.plan_confinement",
        route="GET /v1/operator/federation/confine/:secondary",
        handler=confinement.plan,
        cost=Cost.ROWS,
        description=(
            "Reports what making a datacenter a [branch](../how-to/branches.md) would do, and "
            "which secrets it has seen. An obstacle gets 409, with the reason and the remedy."
        ),
        needs=["operator:write", "acl:write"],
        parameters=[_KEEP_CONNECTIONS],
        returns=Confinement,
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.confine",
        route="PUT /v1/operator/federation/confine/:secondary",
        handler=confinement.confine,
        cost=Cost.ROWS,
        description=(
            "Makes a datacenter a [branch](../how-to/branches.md), and starts a rotation of the "
            "agents' CA. An obstacle gets 409, with the reason and the remedy."
        ),
        needs=["operator:write", "acl:write"],
        parameters=[_KEEP_CONNECTIONS],
        returns=Confinement,
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.plan_removal",
        route="GET /v1/operator/federation/remove/:secondary",
        handler=Deferred("proconsul.interfaces.http.diagnostics.removal", "plan"),
        cost=Cost.ROWS,
        description=(
            "Reports what the removal of a datacenter would do. `Servers`, `Gateways`, `Tokens` "
            "and `Invitations` are forgotten or revoked. `References` has the settings that name "
            "it, and `Exposures` the secrets that it keeps, with the commands that rotate them. "
            "`Unconfirmed` has the remaining servers that did not respond."
        ),
        needs=["operator:write", "acl:write"],
        parameters=[
            QueryParameter("force", PRESENCE, "Accepts a name that the primary does not know"),
            _KEEP_CONNECTIONS,
        ],
        returns=Deferred("proconsul.diagnostics.inventory.references", "RemovalReport"),
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.remove",
        route="PUT /v1/operator/federation/remove/:secondary",
        handler=Deferred("proconsul.interfaces.http.diagnostics.removal", "remove"),
        cost=Cost.ROWS,
        description=(
            "Removes a datacenter from the federation, and keeps it out. A refusal gets 409, with "
            "the reason and the remedy."
        ),
        needs=["operator:write", "acl:write"],
        parameters=[
            QueryParameter("force", PRESENCE, "Accepts a name that the primary does not know"),
            _KEEP_CONNECTIONS,
        ],
        returns=Deferred("proconsul.diagnostics.inventory.references", "RemovalReport"),
        statuses=[REFUSED],
    ),
    ApiOperation(
        id="federation.undo_removal",
        route="DELETE /v1/operator/federation/remove/:secondary",
        handler=Deferred("proconsul.interfaces.http.diagnostics.removal", "undo"),
        cost=Cost.ROWS,
        description=(
            "Admits the name of a removed datacenter again. With the managed CA, it gets 409: "
            "invite the datacenter instead."
        ),
        needs=["operator:write", "acl:write"],
        returns=Deferred("proconsul.diagnostics.inventory.references", "RemovalReport"),
        statuses=[REFUSED],
    ),
)
