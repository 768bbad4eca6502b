"""The operations by which an SSH entrance tells a person what she may reach, and signs her in."""

from proconsul.domain.acl.entrance_sign_in import EntranceSignIn
from proconsul.domain.mesh.reach import REACHED_MAX, ReachList, ReachVerdict
from proconsul.interfaces.http import greeting
from proconsul.interfaces.http.operation import ApiOperation, QueryParameter, Trait
from proconsul.interfaces.http.shapes.acl import SignInAddress
from proconsul.rpc.table import Cost

_ENTRANCE_TOKEN = "the token of an SSH entrance"
_PERSON = QueryParameter("person", str, "The name of a person with SSH keys", is_required=True)

OPERATIONS = (
    ApiOperation(
        id="entrance.check",
        route="GET /v1/entrance/check",
        handler=greeting.check,
        cost=Cost.POINT,
        description=(
            "Says whether the intentions have `Denied` a person's calls to all targets. In doubt it "
            "is false, because the called proxy enforces them."
        ),
        needs=[_ENTRANCE_TOKEN],
        traits=Trait.NEEDS_ACLS,
        parameters=[
            _PERSON,
            QueryParameter("target", list[str], "`SERVICE.DATACENTER`", is_required=True),
        ],
        returns=ReachVerdict,
        example_query="person=carl&target=plc.factory1",
    ),
    ApiOperation(
        id="entrance.reach",
        route="GET /v1/entrance/reach",
        handler=greeting.reach,
        cost=Cost.POINT,
        description=(
            f"Lists up to {REACHED_MAX} `Services` of all datacenters that a person may call. The "
            "`Presence` of each is `up`, `down`, or `unknown` if its datacenter does not respond."
        ),
        needs=[_ENTRANCE_TOKEN],
        traits=Trait.NEEDS_ACLS,
        parameters=[
            _PERSON,
            QueryParameter("target", list[str], "Considers only this `SERVICE.DATACENTER`"),
        ],
        returns=ReachList,
        example_query="person=carl",
    ),
    ApiOperation(
        id="entrance.begin_sign_in",
        route="POST /v1/entrance/auth-url",
        handler=greeting.begin_sign_in,
        cost=Cost.POINT,
        description="Returns the address at which a `Person` signs in with her auth method.",
        needs=[_ENTRANCE_TOKEN],
        traits=Trait.NEEDS_ACLS,
        body=EntranceSignIn,
        returns=SignInAddress,
        example_body='{"Person": "carl"}',
    ),
    ApiOperation(
        id="entrance.finish_sign_in",
        route="POST /v1/entrance/callback",
        handler=greeting.finish_sign_in,
        cost=Cost.WRITE,
        description=(
            "Signs a `Person` in with the provider's `State` and `Code`. Her token stays on the "
            "servers. It is refused if somebody else has signed in, or if the binding rules do not "
            "let her dial as her identity."
        ),
        needs=[_ENTRANCE_TOKEN],
        traits=Trait.NEEDS_ACLS,
        body=EntranceSignIn,
        returns=bool,
        example_body='{"Person": "carl", "State": "1800000000.5f0c.Zm9v", "Code": "SplxlOBeZQ"}',
    ),
)
