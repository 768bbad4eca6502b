"""Decides when a starting agent opens its HTTP port.

Programs take the first response from that port as the sign that the agent is ready: a leader is known, and
the catalog has the node with `serfHealth`. The agent waits for this only if it will happen without help.
Otherwise operators need the port immediately, to join the agent or to find out what is missing.

A sole server waits for up to 10 s. Any other agent waits up to 1 s for a response from the servers, and then
up to 2 s for the catalog. Unlike Consul, it does not wait for `retry_join` to succeed, so a dead address does
not hold up the boot. A client whose token may not read its own node does not wait for `serfHealth`.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from itertools import islice

from proconsul.agent.agent import Agent
from proconsul.agent.sync.delivery import WAIT_S_MAX
from proconsul.cluster.server_members import servers_of
from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.types import PASSING, SERF_CHECK_ID
from proconsul.domain.options import DCSpecificRequest, NodeSpecificRequest
from proconsul.gossip.core.serf import MemberStatus
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

ALONE_S_MAX = 10.0
"""How long a server that is alone may need to elect itself and to apply its log."""
CONTACT_S_MAX = 1.0
"""How long other agents may need to join and to hear of a leader. Only silent addresses take so long."""
REGISTERED_S_MAX = WAIT_S_MAX
"""How long they then wait for their node to appear in the catalog."""
POLL_S = 0.01


async def wait_alone(agent: Agent) -> None:
    """Waits until a server that needs no other one leads, and has registered itself."""
    try:
        async with asyncio.timeout(ALONE_S_MAX):
            await _until(agent.core.is_ready)
    except TimeoutError:
        _not_ready(f"no leader, or the node is not in the catalog after {ALONE_S_MAX:g} s")
    else:
        await agent.anti_entropy.settled()


async def wait_for_cluster(agent: Agent, is_joining: Callable[[], bool]) -> None:
    """Waits until the node is in the catalog, if the first attempt to join finds a cluster with a leader.

    `is_joining()` is true during that attempt.
    """
    try:
        async with asyncio.timeout(CONTACT_S_MAX):
            await _until(lambda: bool(_other_servers(agent)) or not is_joining())
            if not await _has_leader(agent):
                return
    except TimeoutError:
        _not_ready(f"no server has answered within {CONTACT_S_MAX:g} s")
        return
    try:
        async with asyncio.timeout(REGISTERED_S_MAX):
            await _until(agent.core.is_ready)
            await agent.anti_entropy.settled()
            # Anti-entropy uses the same token and servers, and has logged what is wrong with them.
            with suppress(ProconsulError):
                await _until_alive_in_catalog(agent)
    except TimeoutError:
        _not_ready(f"the node is not in the catalog after {REGISTERED_S_MAX:g} s")


def _other_servers(agent: Agent) -> list[ServerMeta]:
    lan = agent.core.lan
    claiming = (member for member in lan.members() if member.tags.get("role") == "consul")
    return [
        server
        for member, server in servers_of(islice(claiming, SERVERS_MAX))
        if member.status is MemberStatus.ALIVE and member.name != lan.local().name
    ]


async def _has_leader(agent: Agent) -> bool:
    """Asks the other servers in turn, since a server that has just started knows no leader yet."""
    body = encode(DCSpecificRequest(datacenter=agent.settings.identity.datacenter))
    deadline = asyncio.get_running_loop().time() + CONTACT_S_MAX
    for server in _other_servers(agent):
        with suppress(ProconsulError):
            response = await agent.core.pool.rpc(
                server.destination, "Status.Leader", body, deadline
            )
            if decode(response, str):
                return True
    return False


async def _until_alive_in_catalog(agent: Agent) -> None:
    """Waits until `serfHealth` passes. Returns immediately if ACLs hide the node from the agent's token."""
    identity = agent.settings.identity
    index = 0
    while True:
        request = NodeSpecificRequest(
            datacenter=identity.datacenter,
            node=identity.node_name,
            token=agent.tokens.agent,
            min_query_index=index,
            max_query_time_ns=int(REGISTERED_S_MAX * 1e9),
        )
        response = await agent.core.call(methods.INTERNAL_NODE_INFO, request)
        if not response.dump:
            return
        checks = response.dump[0].checks or ()
        if any(check.check_id == SERF_CHECK_ID and check.status == PASSING for check in checks):
            return
        index = response.index


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 - it depends on many parts, once in a process's life
        await asyncio.sleep(POLL_S)


def _not_ready(reason: str) -> None:
    log.warning("the HTTP port opens although this agent is not ready: %s", reason)
