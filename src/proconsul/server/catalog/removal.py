"""Deregisters a node with thousands of instances in several commands.

No request is answered while a server applies a command. The leader therefore removes the instances of a large
node in portions first. Each instance goes together with its checks, and the node's own checks go last, so no
reader sees an instance as healthier than it was. The portions are transactions, which Consul's servers know.
"""

from __future__ import annotations

from proconsul.domain.catalog import DeregisterRequest, NodeService
from proconsul.domain.errors import OutcomeUnknownError
from proconsul.domain.messages import MessageType
from proconsul.domain.txn import TxnOp, TxnRequest, TxnServiceOp
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError

AT_ONCE_MAX = 500
"""A node with up to this many instances is removed by one command, which takes up to 5 ms."""
PORTION = 64
"""Instances in one transaction. Removing them one by one costs more than removing them with their node."""


async def deregister_node(context: ServerContext, request: DeregisterRequest) -> None:
    """Removes a node with everything on it. Raises `OutcomeUnknownError` if only a part may be gone."""
    surplus = context.store.catalog.instance_ids(request.node)[AT_ONCE_MAX:]
    has_begun = False
    try:
        for first in range(0, len(surplus), PORTION):
            ops = [
                TxnOp(service=TxnServiceOp("delete", request.node, NodeService(id=service_id)))
                for service_id in surplus[first : first + PORTION]
            ]
            await context.apply(MessageType.TXN, TxnRequest(datacenter=context.datacenter, ops=ops))
            has_begun = True
        await context.apply(MessageType.DEREGISTER, request)
    except ProconsulError as error:
        if not has_begun:
            raise
        raise OutcomeUnknownError(
            f"node {request.node} has lost some of its instances, deregister it again: {error}"
        ) from error
