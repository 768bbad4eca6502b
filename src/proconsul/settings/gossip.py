"""The settings of the two gossip pools: finding members, detecting failures, and encryption."""

import base64
from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup
from proconsul.settings.rules import POSITIVE, InvalidValueError, cidrs


def _attempts(_key: str, count: int) -> int:
    return max(count, 0)


def _gossip_key(_key: str, encoded: str) -> bytes | None:
    # A key that was read from a file often ends with a line break, which Go's decoder ignores
    if not (encoded := encoded.replace("\r", "").replace("\n", "")):
        return None
    problem = "encrypt has invalid key"
    remedy = "Create a key with: proconsul keygen"
    try:
        key = base64.b64decode(encoded, validate=True)
    except ValueError:
        raise InvalidValueError(f"{problem}: illegal base64 data", remedy) from None
    if len(key) not in (16, 24, 32):
        message = f"{problem}: key size must be 16, 24 or 32 bytes, got {len(key)}"
        raise InvalidValueError(message, remedy)
    return key


class LanJoin(SettingGroup, frozen=True):
    """How the agent finds the members of its datacenter."""

    block = Block(debug="{}LAN")

    # Topic: Joining and leaving
    retry_join: Annotated[tuple[str, ...], Setting(deprecated="start_join", debug="")] = ()
    """Agents of this datacenter, which are tried until one answers. An entry is an address, a DNS name or a
    [cloud query](ports-files-limits.md#addresses-that-are-looked-up)."""
    retry_interval_s: Annotated[float, Setting(debug="RetryJoinIntervalLAN")] = 30.0
    """The interval between attempts of `retry_join`. Without `retry_max`, the first ones come sooner."""
    retry_max: Annotated[int, Setting(rule=_attempts, debug="RetryJoinMaxAttemptsLAN")] = 0
    """The agent exits after this many failed attempts of `retry_join`. 0 is no limit."""
    reconnect_timeout_s: float = 0.0
    """How long a failed member of the LAN pool is remembered and retried. Default: 72 hours."""

    # Topic: Gossip
    allowed_cidrs: Annotated[
        tuple[str, ...], Setting("serf_lan_{}", rule=cidrs, debug="SerfAllowedCIDRsLAN")
    ] = ()
    """The networks from which LAN members are accepted. An empty list accepts all."""


class WanJoin(SettingGroup, frozen=True):
    """How a server finds those of other datacenters."""

    block = Block("{}_wan", debug="{}WAN")

    # Topic: Gossip
    allowed_cidrs: Annotated[
        tuple[str, ...], Setting("serf_wan_{}", rule=cidrs, debug="SerfAllowedCIDRsWAN")
    ] = ()
    """The networks from which WAN members are accepted. An empty list accepts all."""

    # Topic: Federation
    retry_join: Annotated[tuple[str, ...], Setting(deprecated="start_join_wan", debug="")] = ()
    """Servers of other datacenters, which are tried until one answers. It is only for federation without
    gateways."""
    retry_interval_s: Annotated[float, Setting(debug="RetryJoinIntervalWAN")] = 30.0
    """The interval between attempts of `retry_join_wan`."""
    retry_max: Annotated[int, Setting(rule=_attempts, debug="RetryJoinMaxAttemptsWAN")] = 0
    """The agent exits after this many failed attempts of `retry_join_wan`. 0 is no limit."""
    reconnect_timeout_s: float = 0.0
    """How long a failed member of the WAN pool is remembered and retried. Default: 72 hours."""


class LanTuning(SettingGroup, frozen=True):
    block = Block("gossip_lan.{}", debug="GossipLAN{}", rule=POSITIVE)

    gossip_interval_s: Annotated[float, Setting(dev=0.1)] = 0.2
    """How often waiting messages are sent."""
    gossip_nodes: int = 3
    """To how many random members they are sent each time."""
    retransmit_mult: int = 4
    """A message is sent this many times the logarithm of the pool's size."""
    probe_interval_s: Annotated[float, Setting(dev=0.1)] = 1.0
    """How often the agent probes one other member."""
    probe_timeout_s: Annotated[float, Setting(dev=0.1)] = 0.5
    """How long it waits for the acknowledgement before it asks others to probe. Keep it above the usual round
    trip."""
    suspicion_mult: Annotated[int, Setting(dev=3)] = 4
    """A suspected member has this many probe intervals, times the logarithm of the pool's size, to refute the
    suspicion."""


class WanTuning(SettingGroup, frozen=True):
    block = Block("gossip_wan.{}", debug="GossipWAN{}", rule=POSITIVE)

    gossip_interval_s: Annotated[float, Setting(dev=0.1)] = 0.5
    """How often waiting messages are sent."""
    gossip_nodes: int = 3
    """To how many random servers they are sent each time."""
    retransmit_mult: int = 4
    """As in `gossip_lan`."""
    probe_interval_s: Annotated[float, Setting(dev=0.1)] = 5.0
    """How often the server probes one other server. After two minutes without news, it waits four times
    as long."""
    probe_timeout_s: Annotated[float, Setting(dev=0.1)] = 3.0
    """How long it waits for the acknowledgement. Keep it above the round trip to the farthest datacenter."""
    suspicion_mult: Annotated[int, Setting(dev=3)] = 6
    """As in `gossip_lan`."""


type JoinSection = LanJoin | WanJoin
type GossipTuning = LanTuning | WanTuning


class Encryption(SettingGroup, frozen=True):
    block = Block("encrypt_{}", debug="Encrypt{}")

    # Topic: Gossip
    key: Annotated[
        bytes | None, Setting("encrypt", written_as=str, rule=_gossip_key, secret=True)
    ] = None
    """The key that encrypts gossip, from `proconsul keygen`. All agents of a federation share it. Once the
    data directory has a keyring, that is used instead."""
    verify_incoming: bool = True
    """Drops unencrypted gossip if there is a key. Turn it off only while you introduce encryption."""
    verify_outgoing: bool = True
    """Encrypts outgoing gossip if there is a key. Turn it off only while you introduce encryption."""
    disable_keyring_file: Annotated[bool, Setting("{}", debug="{}", dev=True)] = False
    """Does not save the keyring, so keys that were installed later are lost at a restart."""
