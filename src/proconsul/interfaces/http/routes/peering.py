"""The operations for cluster peering."""

from proconsul.domain.peering.requests import (
    EstablishRequest,
    Export,
    GenerateTokenRequest,
    GenerateTokenResponse,
    Import,
)
from proconsul.domain.peering.types import Peering
from proconsul.interfaces.http import peering
from proconsul.interfaces.http.operation import (
    ABSENT,
    NOT_IMPLEMENTED,
    ApiOperation,
    Supports,
)
from proconsul.interfaces.http.shapes.common import EmptyObject
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="peering.generate_token",
        route="POST /v1/peering/token",
        handler=peering.generate_token,
        cost=Cost.WRITE,
        description=(
            "Creates a peering, and returns the `PeeringToken` for the other cluster. The token is "
            "a secret and works once. For an existing peering, it revokes the unused token. The "
            "body has the `PeerName`, and may have `Meta`, and `ServerExternalAddresses` that the "
            "peer dials in place of our servers or gateways."
        ),
        needs=["peering:write"],
        supports=Supports.DC,
        body=GenerateTokenRequest,
        returns=GenerateTokenResponse,
        statuses=[NOT_IMPLEMENTED],
        example_body='{"PeerName": "acme", "Meta": {"owner": "payments"}}',
    ),
    ApiOperation(
        id="peering.establish",
        route="POST /v1/peering/establish",
        handler=peering.establish,
        cost=Cost.WRITE,
        description=(
            "Connects to the cluster that has generated the token. It returns 403 if the token was "
            "used or revoked. If it fails, it creates no peering, and leaves an existing one as it "
            "was. The body may also have `Meta`."
        ),
        needs=["peering:write"],
        supports=Supports.DC,
        body=EstablishRequest,
        returns=EmptyObject,
        statuses=[NOT_IMPLEMENTED],
        example_body='{"PeerName": "globex", "PeeringToken": "eyJDQSI6W119"}',
    ),
    ApiOperation(
        id="peering.get",
        route="GET /v1/peering/:peer",
        handler=peering.peering,
        cost=Cost.POINT,
        description=(
            "Returns a peering, or 404. Its `State` is `PENDING`, `ESTABLISHING`, `ACTIVE`, "
            "`FAILING`, `DELETING`, or `TERMINATED` if the peer has deleted it. `StreamStatus` has "
            "the imported and exported services, and the times of the last messages. The leader "
            "always responds."
        ),
        needs=["peering:read"],
        supports=Supports.DC | Supports.BLOCKING,
        returns=Peering,
        statuses=[ABSENT, NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="peering.list",
        route="GET /v1/peerings",
        handler=peering.peerings,
        cost=Cost.ROWS,
        description=(
            "Lists the peerings. A blocking query also returns when a state or a list of services "
            "changes, within about a second."
        ),
        needs=["peering:read"],
        supports=Supports.DC | Supports.BLOCKING | Supports.CACHED,
        returns=list[Peering],
    ),
    ApiOperation(
        id="peering.delete",
        route="DELETE /v1/peering/:peer",
        handler=peering.delete,
        cost=Cost.WRITE,
        description=(
            "Ends the peer's access. The peering is `DELETING` until its imported data is removed."
        ),
        needs=["peering:write"],
        supports=Supports.DC,
        returns=None,
        statuses=[NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="peering.exported_services",
        route="GET /v1/exported-services",
        handler=peering.exported_services,
        cost=Cost.ROWS,
        description=(
            "Lists each `Service` of the config entry `exported-services`, with its "
            "`Consumers.Peers`. A wildcard is expanded."
        ),
        needs=["mesh:read"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        returns=list[Export],
        statuses=[NOT_IMPLEMENTED],
    ),
    ApiOperation(
        id="peering.imported_services",
        route="GET /v1/imported-services",
        handler=peering.imported_services,
        cost=Cost.ROWS,
        description="Lists each `Service` that has imported instances, with its `SourcePeer`.",
        needs=["mesh:read"],
        supports=Supports.READ_OPTIONS | Supports.FILTER,
        returns=list[Import],
        statuses=[NOT_IMPLEMENTED],
    ),
)
