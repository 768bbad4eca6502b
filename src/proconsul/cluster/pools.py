"""Creates the gossip pools of an agent, with Consul's settings, and fills the WAN pool.

In a federation through gateways, nobody configures WAN addresses. Flood join brings the servers of the LAN
pool into the WAN pool instead (`agent/router/serf_flooder.go`).
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import ClassVar

from msgspec import Struct

from proconsul.cluster.retry_join import JoinFunction
from proconsul.domain.diagnosis import held_certificates
from proconsul.domain.federation import self_check
from proconsul.domain.mesh import traffic
from proconsul.gossip import keyring_file
from proconsul.gossip.core.memberlist import MemberlistConfig
from proconsul.gossip.core.serf import Member, SerfConfig
from proconsul.gossip.pool import GossipPool, PoolEvent
from proconsul.gossip.transport import GossipTransport
from proconsul.runtime.loops import EventLoop
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal
from proconsul.util.section import Section

SERF_RECONNECT_S = 3 * 24 * 3600.0
LEAVE_PROPAGATE_S = 3.0
"""Longer than Serf's default, so that the others learn of a leave before the process ends (lib/serf.go)."""


class GossipSettings(Section, frozen=True):
    """Settings of one pool. `memberlist.name` is the node's name in that pool."""

    hidden: ClassVar = frozenset(["encrypt"])

    memberlist: MemberlistConfig
    bind: Address
    reconnect_timeout_s: float = 0.0
    """0 means Serf's default."""
    coordinates: bool = True
    separates_clusters: bool = False
    """True in the LAN pool, unless the membership record decides between clusters (docs/design/gossip.md)."""
    keyring_file: Path | None = None
    """The file for changed gossip keys. None keeps them in memory."""
    encrypt: bytes | None = None
    """The gossip key in the configuration. The pool may already use a newer one."""


def make_pool(
    settings: GossipSettings,
    transport: GossipTransport,
    tags: Mapping[str, str],
    merge: Callable[[Sequence[Member]], Refusal | None],
    on_event: Callable[[PoolEvent], None],
    *,
    log_name: str,
    snapshot: Path | None,
    rejoin_after_leave: bool,
    metrics: Metrics,
    own: EventLoop | None = None,
) -> GossipPool:
    """Creates a pool without starting it. `snapshot` is the file with the members to rejoin.

    `own` is the event loop for the pool and for `transport`. The default is the running loop.
    """
    if snapshot is not None:
        snapshot.parent.mkdir(parents=True, exist_ok=True)
    save = keep = newer_key = None
    if (file := settings.keyring_file) is not None:
        save = partial(keyring_file.save, file, encrypt=settings.encrypt)
        keep = partial(keyring_file.keep, file, encrypt=settings.encrypt)
        newer_key = keyring_file.newer_key(file, settings.encrypt, settings.memberlist.keyring)
    config = SerfConfig(
        node_name=settings.memberlist.name,
        memberlist=settings.memberlist,
        tags=tags,
        log_name=log_name,
        leave_propagate_delay_s=LEAVE_PROPAGATE_S,
        reconnect_timeout_s=settings.reconnect_timeout_s or SERF_RECONNECT_S,
        rejoin_after_leave=rejoin_after_leave,
        merge=merge,
        separates_clusters=settings.separates_clusters,
        coordinates=settings.coordinates,
        polls=frozenset((self_check.QUERY, traffic.QUERY, held_certificates.QUERY)),
        save_keyring=save,
    )
    return GossipPool(
        config,
        transport,
        on_event=on_event,
        snapshot_path=snapshot,
        metrics=metrics,
        own=own,
        keep_keyring=keep,
        newer_key=newer_key,
    )


log = logging.getLogger("proconsul.server")

FLOOD_S = 60.0
"""How often to look, in addition to every change of the LAN pool."""


class LanServer(Struct, frozen=True):
    """An alive server of the LAN pool, and the address of its WAN gossip according to its tags."""

    name: str
    wan_address: tuple[str, int]


def missing(lan: Iterable[LanServer], wan_alive: Collection[str], datacenter: str) -> list[str]:
    """Returns join addresses (`name.dc/host:port`) of LAN servers that are missing in the WAN pool.

    `wan_alive` are the names of alive WAN members. Only names are compared, because a server may
    advertise different addresses to the LAN and the WAN.
    """
    out = []
    for server in lan:
        name = f"{server.name}.{datacenter}"
        if name not in wan_alive:
            out.append(f"{name}/{host_port(server.wan_address)}")
    return out


async def flood_join(addresses: Iterable[str], join: JoinFunction) -> int:
    """Joins each address. The next round repeats failures. Returns how many succeeded."""
    joined = 0
    for address in addresses:
        try:
            joined += await join([address])
        except (ProconsulError, TimeoutError) as error:
            log.debug("Failed to flood-join server at %s: %s", address, error)
        else:
            log.debug("Successfully performed flood-join for server at %s", address)
    return joined
