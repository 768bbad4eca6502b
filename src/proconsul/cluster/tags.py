"""Serf tags with Consul's names and values, and the rules for who may join a pool.

Other agents, including Consul's, recognise a server by them (agent/consul/server_serf.go, merge.go).
"""

import platform
from collections.abc import Callable, Iterable, Sequence
lazy import ssl

from proconsul import VERSION
from proconsul.cluster.identity import Identity
from proconsul.cluster.server_members import server_of
from proconsul.compat import capabilities
from proconsul.compat.releases import THIS_BUILD
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.gossip.core.serf.roster import RECONNECT_TAG
from proconsul.util.goduration import format_duration
from proconsul.util.refusal import Refusal

PROTOCOL_VERSION = 2
PROTOCOL_MIN = 2
PROTOCOL_MAX = 3

RUNTIME_TAG = "py"
"""The versions of Python and its OpenSSL, as in `3.15.1/3.6.5`. It is short, as all tags share 512 bytes."""

NEW_LEADER_EVENT = "consul:new-leader"
"""The user event with which a new leader informs every agent of its datacenter."""


def agent_tags(identity: Identity) -> dict[str, str]:
    """Returns the tags that clients and servers share."""
    return {
        "dc": identity.datacenter,
        "segment": "",
        "id": identity.node_id,
        "vsn": str(PROTOCOL_VERSION),
        "vsn_min": str(PROTOCOL_MIN),
        "vsn_max": str(PROTOCOL_MAX),
        "build": f"{identity.build}:",
        # Consul ignores this tag. Operators see in it who has been upgraded (`members -detailed`).
        "proconsul": VERSION,
        capabilities.TAG: THIS_BUILD.capabilities.to_tag(),
        # An agent starts in legacy mode and changes when the whole cluster supports new ACLs.
        "acls": "1" if identity.acls_enabled else "0",
    }


def runtime_versions() -> str:
    """Returns the value of `RUNTIME_TAG`, which only the LAN pool has."""
    return f"{platform.python_version()}/{ssl.OPENSSL_VERSION.split()[1]}"


def client_tags(identity: Identity, reconnect_timeout_s: float = 0.0) -> dict[str, str]:
    """Returns the tags of a client agent in its LAN pool."""
    tags = {**agent_tags(identity), "role": "node", RUNTIME_TAG: runtime_versions()}
    if reconnect_timeout_s:
        tags[RECONNECT_TAG] = format_duration(reconnect_timeout_s)
    return tags


def is_agent(member: Member) -> bool:
    """Returns True if a member is a Consul agent, client or server."""
    return member.tags.get("role") in ("node", "consul")


def lan_merge(identity: Identity) -> Callable[[Sequence[Member]], Refusal | None]:
    """Returns the check for the LAN pool, which returns an error text or None.

    It refuses members of other datacenters or segments, and another machine with this agent's node ID. If
    two other members share an ID, this agent may still join, since the leader resolves that.
    """

    def check(members: Sequence[Member]) -> Refusal | None:
        for member in members:
            node_id = member.tags.get("id", "")
            if (
                node_id
                and node_id == identity.node_id
                and member.name != identity.node_name
                and member.status not in (MemberStatus.LEFT, MemberStatus.FAILED)
            ):
                return Refusal(
                    f"Member '{member.name}' has conflicting node ID '{node_id}' with this agent's ID"
                )
            datacenter = member.tags.get("dc", "")
            if is_agent(member) and datacenter != identity.datacenter:
                return Refusal(f"Member '{member.name}' part of wrong datacenter '{datacenter}'")
            if segment := member.tags.get("segment", ""):
                return Refusal(
                    f"Member '{member.name}' part of wrong segment '{segment}' (expected '')"
                )
        return None

    return check


def wan_merge(members: Iterable[Member]) -> Refusal | None:
    """Checks members of the WAN pool, which is only for servers. Returns a refusal or None."""
    for member in members:
        if server_of(member) is None:
            return Refusal(f"Member '{member.name}' is not a server")
    return None
