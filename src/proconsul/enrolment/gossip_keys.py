"""Gives the gossip keys to listed machines, and keeps a copy in the state and so in snapshots.

See docs/design/consensus.md.
"""

from base64 import b64encode
from functools import partial

from proconsul.domain.enrolment.agent_ca import UnmanagedError
from proconsul.domain.federation.recovery import GOSSIP_KEYS, GossipKeys
from proconsul.gossip.core.serf import MemberStatus
from proconsul.gossip.pool import GossipPool
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Empty, Endpoint
from proconsul.runtime.polling import next_poll
from proconsul.server.context import ServerContext
from proconsul.server.routes import ServerRoutes
from proconsul.server.subsystem import Subsystem

SAVE_S = 2.0


def keys_of(pool: GossipPool) -> tuple[str, ...]:
    """Returns the pool's keys in base64. The first one encrypts."""
    return tuple(b64encode(key).decode() for key in pool.keyring.keys) if pool.keyring else ()


async def first_keys_of_branch(context: ServerContext, datacenter: str) -> tuple[str, ...]:
    """Returns the key that the primary's leader gives to machines of a branch that does not respond.

    It is stored, because all founders need the same one. If the branch has changed its keys since, a machine
    gets them from its own leader. Raises Raft's errors.
    """
    record_id = f"{datacenter}/{context.membership.roles.incarnation(datacenter)}"
    new = GossipKeys((new_gossip_key(),))
    stored = await context.update_record(GOSSIP_KEYS, lambda keys: keys or new, record_id)
    return (stored or new).keys


def _current(context: ServerContext, lan: GossipPool, stored: GossipKeys | None) -> GossipKeys:
    keys = keys_of(lan)
    stored = stored or GossipKeys()
    if keys[:1] == stored.keys[:1]:
        return GossipKeys(keys, stored.since_ns)
    return GossipKeys(keys, max(context.unix_ns(), stored.since_ns + 1))


def gossip_keys(context: ServerContext, lan: GossipPool, routes: ServerRoutes) -> Subsystem:
    """Returns the subsystem. Only with the managed CA does a connection prove that a machine is listed."""
    is_managed = context.config.agent_ca.enabled

    async def read(_request: Empty, _call: Call) -> GossipKeys:  # noqa: ASYNC124 - as all handlers
        if not is_managed:
            raise UnmanagedError(context.datacenter)
        leader = routes.leader()
        member = lan.member(leader.node) if leader else None
        own = _current(context, lan, context.store.metadata.get(GOSSIP_KEYS).value)
        is_current = context.is_leader or bool(member and member.status is MemberStatus.ALIVE)
        return GossipKeys(own.keys, own.since_ns, is_current)

    async def keep_saved() -> None:
        saved: tuple[str, ...] = ()
        while True:
            if (keys := keys_of(lan)) != saved and context.store.metadata.has_records():
                await context.update_record(GOSSIP_KEYS, partial(_current, context, lan))
                saved = keys
            await next_poll(SAVE_S)

    return Subsystem(
        [Endpoint(methods.ENROLMENT_GOSSIP_KEYS, Cost.POINT, read, needs_token=False)],
        leader_routines={"gossip-keys": keep_saved} if is_managed else {},
    )
