"""How an agent tells the leader that it stops while its proxies go on serving (docs/design/calls.md).

A signal does not say whether the agent will return. So the agent sets a Serf tag instead of leaving, and the
leader waits for it (`server.leadership.restart_grace`). The next process does not have the tag.
"""

import asyncio
import logging
from collections.abc import Iterable
from itertools import islice

from proconsul.cluster.server_members import servers_of
from proconsul.cluster.server_meta import SERVERS_MAX
from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.types import NodeService
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.net import tcp
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

STOPPED_TAG = "stopped"
"""Its value says what happens to the member if it does not return: `THEN_LEAVES` or `THEN_FAILS`."""
THEN_LEAVES = "leave"
THEN_FAILS = "fail"
PROXIES_MAX = 16
CONNECT_S = 2.0
ANNOUNCE_S = 3.0


async def has_running_proxy(services: Iterable[NodeService], node_address: str) -> bool:
    """Returns True if a sidecar or gateway among a node's services accepts a connection."""
    addresses = ((row.address or node_address, row.port) for row in services if row.kind)
    return any(await run_concurrently("proxies", map(_accepts, islice(addresses, PROXIES_MAX))))


async def _accepts(address: Address) -> bool:
    try:
        stream = await tcp.connect(address, asyncio.get_running_loop().time() + CONNECT_S)
    except ProconsulError:
        return False
    stream.abort()
    return True


async def announce_stop(lan: GossipPool, *, then_leaves: bool) -> bool:
    """Sets the tag, and sends it to the servers. Returns False if one of them would ignore it."""
    alive = (member for member in lan.members() if member.status is MemberStatus.ALIVE)
    servers = list(islice(servers_of(alive), SERVERS_MAX))
    if not all(server.has(Capability.RESTARTS) for _, server in servers):
        return False
    others = [host_port(member.address) for member, _ in servers if member.name != lan.local().name]
    try:
        async with asyncio.timeout(ANNOUNCE_S):
            await lan.update_tags({STOPPED_TAG: THEN_LEAVES if then_leaves else THEN_FAILS})
            await lan.join(others)  # Unlike a broadcast, this exchange of states gets a response.
    except (ProconsulError, TimeoutError) as error:
        log.warning("not all servers know that this agent stops: %s", str(error) or "timeout")
    return True
