"""The policy `builtin/global-read-only` of Consul 1.16.

Reads show it from the start, but it is stored only when something is first linked to it. So a cluster that
does not use it has the same state as one of Consul 1.8. Once stored, it is an ordinary row for all versions.
"""

import asyncio
from collections.abc import Iterable

from proconsul.domain.acl import builtin
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.error_decoder import wrap_error
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.rpc.blocking import next_change
from proconsul.server.acl.system import AclSystem
from proconsul.server.reads import RequestError
from proconsul.state.table import POLICIES
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

READ_ONLY = t.ACLPolicy(
    id=t.POLICY_READ_ONLY_ID,
    name="builtin/global-read-only",
    description="A built-in policy that grants read-only access to all Consul features",
    rules=builtin.CURRENT_RULES[t.POLICY_READ_ONLY_ID],
).hashed()


def is_missing(system: AclSystem, link: t.ACLLink) -> bool:
    """Returns True if the link refers to this policy, and that is not stored yet."""
    is_meant = link.id == READ_ONLY.id if link.id else go_lower(link.name) == READ_ONLY.name
    return is_meant and system.rows.stored(POLICIES, READ_ONLY.id) is None


async def store_if_linked(system: AclSystem, links: Iterable[t.ACLLink] | None) -> None:
    """Stores the policy if one of the links needs it. Raises `RequestError` and Raft's errors."""
    if not any(is_missing(system, link) for link in links or ()):
        return
    if system.is_primary:
        command = r.ACLPolicyBatchSetRequest([READ_ONLY])
        await system.write(MessageType.ACL_POLICY_SET, command, "policy", READ_ONLY.id)
        return
    # A local token needs it. The caller's own token may be local too, and unknown in the primary.
    request = r.ACLPolicySetRequest(
        token=system.context.config.replication_token(), policy=READ_ONLY
    )
    try:
        await system.call_primary(methods.ACL_POLICY_SET, request)
        async with asyncio.timeout(wait_s := system.context.config.performance.rpc_hold_timeout_s):
            while (copy := system.rows.by_id(POLICIES, READ_ONLY.id)).value is None:
                await next_change((copy.watch,), wait_s)
    except (ProconsulError, TimeoutError) as error:
        need = "needs a primary datacenter that is reachable and does not run Consul 1.8"
        cause = error if str(error) else TimeoutError("the policy was not replicated in time")
        raise wrap_error(
            f"the first use of {READ_ONLY.name} {need}", cause, RequestError
        ) from error
