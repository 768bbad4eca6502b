"""`Catalog.BranchLookup`, the only method by which a branch reads another datacenter's catalog.

It takes no filter, because a filter could test the fields that are hidden from the branch.
"""

from functools import partial

from proconsul.acl.filtering import AclFilter
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.branch_view import BranchLookupRequest, instance_for_branch
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.mesh.call.access import admits_branch
from proconsul.domain.mesh.intentions.types import DEFAULT_NAMESPACE, MATCH_DESTINATION
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.reads import Scanner
from proconsul.server.subsystem import Subsystem
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, map_rows, run_to_completion


def branch_lookups(context: ServerContext) -> Subsystem:
    """Shows a branch the mesh gateways, and the services that an intention lets it call."""
    scanner = Scanner(context)

    async def look_up(request: BranchLookupRequest, call: Call) -> c.IndexedCheckServiceNodes:
        if not call.branch:
            raise PermissionDeniedError("this call needs the certificate of a branch's server")
        query = partial(_instances, context, call.branch, request)
        # The branch takes the place of the method in the key of shared results.
        return await scanner.scan(call.branch, request, call, query, until_changed=True)

    return Subsystem([Endpoint(methods.CATALOG_BRANCH_LOOKUP, Cost.ROWS, look_up)])


def _instances(
    context: ServerContext, branch: str, request: BranchLookupRequest, _acl: AclFilter
) -> Steps[QueryResult[c.IndexedCheckServiceNodes]]:
    """Returns the visible instances. A hidden service looks absent, with the index of its intentions."""
    store = context.store
    if request.service:
        entry = IntentionMatchEntry(DEFAULT_NAMESPACE, request.service)
        admission = context.groups.resolve(
            run_to_completion(store.intentions.matching(MATCH_DESTINATION, entry))
        )
        if not admits_branch(admission.value, branch):
            nothing = c.IndexedCheckServiceNodes(nodes=[])
            return QueryResult(max(admission.index, 1), nothing, admission.watch)
        index, rows, watch = yield from store.catalog.check_service_nodes(
            request.service, connect=request.connect
        )
        index = max(index, admission.index)
        watch = watch.merged(admission.watch)
    else:
        index, rows, watch = yield from store.catalog.service_dump(c.MESH_GATEWAY)
    rows = yield from map_rows(rows, instance_for_branch)
    return QueryResult(max(index, 1), c.IndexedCheckServiceNodes(nodes=rows), watch)
