"""The subsystem with one replicator for each kind of rows that the primary owns.

`federation.sync.follower` runs them if the site needs lists. Otherwise they only show its status in reports.
"""

from proconsul.domain.acl.requests import ACLReplicationStatus
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.sync.lists import entries, intentions
from proconsul.federation.sync.lists.acls import AclReplication
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem


def list_replication(context: ServerContext) -> Subsystem:
    """Returns the replicators, and `ACL.ReplicationStatus`. Health checks call that, so it needs no token."""
    acls = AclReplication(context) if context.config.acl.enabled else None
    replicators = dict(acls.by_kind) if acls else {}
    replicators[RowKind.ENTRIES.value] = entries.replicator(context)
    if context.config.connect.enabled:
        replicators[RowKind.INTENTIONS.value] = intentions.replicator(context)

    async def status(  # noqa: ASYNC124 - as all handlers
        _request: DCSpecificRequest, _call: Call
    ) -> ACLReplicationStatus:
        if acls is None or context.config.identity.is_primary:
            return ACLReplicationStatus()
        return acls.status()

    endpoint = Endpoint(methods.ACL_REPLICATION_STATUS, Cost.POINT, status, needs_token=False)
    return Subsystem([endpoint], replicators=replicators)
