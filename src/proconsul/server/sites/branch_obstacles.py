"""Finds the software and settings with which a federation cannot confine a branch (docs/design/branches.md).

A proxy gets its rules from its agent, so checking the agents also covers the proxies.
"""

import asyncio
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from proconsul.compat.capabilities import TAG, Capability
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.confinement import Obstacles
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc import methods
from proconsul.runtime.scope import run_concurrently
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import printable
from proconsul.util.refusal import Refusal

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext
    from proconsul.server.peers.gossip import ServerGossip

QUERY_S = 4.0
NAMES_MAX = 8


class ObstacleReport(NamedTuple):
    """The result of asking all full members."""

    refusal: Refusal | None
    unchecked: tuple[str, ...] = ()


def local_obstacles(context: ServerContext, gossip: ServerGossip) -> Obstacles:
    """Returns the obstacles that this server can see, including the servers of other full members."""
    found = *_settings(context), *_software(context, gossip)
    return Obstacles(found, tuple(_foreign_keys(context)))


def _settings(context: ServerContext) -> Iterator[str]:
    config = context.config
    name = context.datacenter
    if not config.agent_ca.enabled:
        yield (
            f"the servers of {name} do not manage the agents' CA (agent_ca.enabled): create the"
            " federation with `proconsul setup`"
        )
    if not config.acl.enabled:
        yield f"{name} has no ACLs: set acl.enabled on its agents"
    if not config.federates_through_gateways:
        yield (
            f"{name} does not federate through mesh gateways: set"
            " connect.enable_mesh_gateway_wan_federation on its servers"
        )


def _software(context: ServerContext, gossip: ServerGossip) -> Iterator[str]:
    """Yields the obstacles among the agents' versions. Failed agents count, because they may return."""
    members = {f"{row.name}.{context.datacenter}": row for row in gossip.lan.members()}
    members |= {name: server.member for name, server in gossip.servers().items()}
    agents = [
        printable(name[:128])
        for name, member in sorted(members.items())
        if member.status is not MemberStatus.LEFT and not _confines(member)
    ]
    if agents:
        more = f" and {len(agents) - NAMES_MAX} more" if len(agents) > NAMES_MAX else ""
        yield (
            f"HashiCorp Consul runs on {', '.join(agents[:NAMES_MAX])}{more}, and neither it nor its proxies"
            " confine a branch: install this version there, or stop it and use `proconsul force-leave`"
        )


def _confines(member: Member) -> bool:
    announced = Capability.from_tag(member.tags.get(TAG, ""))
    return announced is not None and Capability.BRANCHES in announced


def _foreign_keys(context: ServerContext) -> Iterator[str]:
    if (ca := context.store.connect.config().value) is None:
        return
    settings = ca.config or {}
    if ca.provider == "vault" or settings.get("PrivateKey") or settings.get("RootCert"):
        yield (
            f"the mesh's CA of {context.datacenter} uses Vault, a PrivateKey or a RootCert, but a branch"
            " creates its own root: remove these there with `proconsul connect ca set-config`"
        )


async def check_federation(
    context: ServerContext, gossip: ServerGossip, target: str, token: str
) -> ObstacleReport:
    """Asks the full members whether `target` can become a branch, within `QUERY_S`.

    For the first branch, all but `target` and the often offline ones have to respond. From then on, their
    status shows any obstacle.
    """
    found = list(local_obstacles(context, gossip).to_any_branch)
    record = context.membership.refresh()
    started = {name for name in record.datacenters if record.datacenter(name)}
    names = [] if found else sorted(started - record.roles.branches - {context.datacenter})
    results = await run_concurrently("obstacles", (_query(context, name, token) for name in names))
    unchecked = []
    for name, result in zip(names, results, strict=True):
        if isinstance(result, Obstacles):
            found += result.to_any_branch
            found += result.to_being_confined if name == target else ()
        elif name == target or name in record.roles.often_offline or record.roles.branches:
            unchecked.append(name)
        else:
            found.append(f"{name} cannot be checked ({result}): repair or remove it")
    reasons = "; ".join(map(printable, dict.fromkeys(found)))
    refusal = Refusal(f"{target[:64]} cannot be a branch, because {reasons}") if found else None
    return ObstacleReport(refusal, tuple(unchecked))


async def _query(context: ServerContext, datacenter: str, token: str) -> Obstacles | Refusal:
    request = DCSpecificRequest(datacenter=datacenter, token=token)
    try:
        async with asyncio.timeout(QUERY_S):
            return await context.call(methods.FEDERATION_OBSTACLES, request)
    except UnknownMethodError:
        return Obstacles((f"{datacenter} runs Consul: replace its servers with proconsul",))
    except (ProconsulError, TimeoutError) as error:
        return Refusal(str(error) or "timeout")
