"""`Branch.*`: the reads by which a branch recognises the primary.

Its certificate is the only credential. `federation.sync` sends its rows.
"""

from functools import partial

from proconsul.domain.acl import requests as r
from proconsul.domain.errors import AclDisabledError, PermissionDeniedError
from proconsul.federation.branch_copies.captured_tokens import derive_captured_tokens
from proconsul.rpc import methods
from proconsul.rpc.methods.branches import ServerGeneration
from proconsul.rpc.methods.operator import RaftStatsRequest
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.server.context import ServerContext
from proconsul.server.reads import read
from proconsul.server.subsystem import Subsystem
from proconsul.util.defaults import ANONYMOUS_SECRET


def branch_copies(context: ServerContext) -> Subsystem:
    """Returns the subsystem with the methods `Branch.*`."""

    def require_branch(call: Call) -> None:
        if not call.branch or context.is_branch:
            raise PermissionDeniedError("only a branch may call this, and only at a full member")

    async def anonymous(request: r.ACLTokenGetRequest, call: Call) -> r.ACLTokenResponse:
        """Returns the anonymous token whatever the request names, so that a branch cannot test secrets."""
        require_branch(call)
        if not context.config.acl.enabled:
            raise AclDisabledError
        view = BranchAcls(context.store.acl, context.membership.ledger, call.branch)
        return await read(
            context,
            request,
            partial(context.store.acl.token_by_secret, ANONYMOUS_SECRET),
            lambda token: r.ACLTokenResponse(token=token and view.token(token)),
        )

    async def generation(_request: Empty, call: Call) -> ServerGeneration:
        require_branch(call)
        stats = await context.call(methods.STATUS_RAFT_STATS, RaftStatsRequest(report=True))
        return ServerGeneration.of(stats.report or None)

    return Subsystem(
        [
            Endpoint(methods.BRANCH_ANONYMOUS_TOKEN, Cost.POINT, anonymous),
            Endpoint(methods.BRANCH_GENERATION, Cost.POINT, generation),
        ],
        secondary_routines={"captured-tokens": partial(derive_captured_tokens, context)},
    )
