"""SWIM membership with Lifeguard, in hashicorp/memberlist's protocol, without I/O."""

from proconsul.gossip.core.memberlist.broadcast import BroadcastQueue
from proconsul.gossip.core.memberlist.config import (
    MemberlistConfig,
    consul_lan_config,
    consul_wan_config,
    lan_config,
    wan_config,
)
from proconsul.gossip.core.memberlist.machine import Counters, Memberlist
from proconsul.gossip.core.memberlist.types import (
    CloseStream,
    Delegate,
    GossipNode,
    JoinDone,
    LeaveDone,
    MemberlistOutput,
    OpenStream,
    SendPacket,
    WriteStream,
)
from proconsul.util.address import Address
from proconsul.wire.memberlist import NodeState
from proconsul.wire.memberlist_crypto import Keyring

__all__ = [
    "Address",
    "BroadcastQueue",
    "CloseStream",
    "Counters",
    "Delegate",
    "GossipNode",
    "JoinDone",
    "Keyring",
    "LeaveDone",
    "Memberlist",
    "MemberlistConfig",
    "MemberlistOutput",
    "NodeState",
    "OpenStream",
    "SendPacket",
    "WriteStream",
    "consul_lan_config",
    "consul_wan_config",
    "lan_config",
    "wan_config",
]  # fmt: skip
