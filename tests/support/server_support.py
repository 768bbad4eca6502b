"""Servers and clients on loopback with timings that are fast, but outlast the pauses of a busy machine."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from msgspec.structs import replace

from proconsul.agent.call_limit import CallLimit
from proconsul.agent.client import ClientCore
from proconsul.agent.config import ClientConfig
from proconsul.app.server import Server
from proconsul.cluster.identity import Identity
from proconsul.cluster.pools import GossipSettings
from proconsul.gossip.core.memberlist.config import consul_lan_config
from proconsul.raft.core.types import Config as RaftConfig
from proconsul.server.config import ServerConfig
from proconsul.telemetry.metrics import Metrics
from proconsul.testing.ports import free_port

LOOPBACK = "127.0.0.1"


def identity(name: str, **fields: str) -> Identity:
    node_id = f"{sum(name.encode()):08x}-2222-3333-4444-{name.encode().hex():0>12}"
    return replace(Identity(name, node_id, "dc1", "dc1"), **fields)


def gossip(name: str) -> GossipSettings:
    fast = replace(
        consul_lan_config(name, (LOOPBACK, 0)),
        probe_interval_s=0.1,
        probe_timeout_s=0.05,
        gossip_interval_s=0.02,
        suspicion_mult=25,
        leave_timeout_s=5.0,
    )
    return GossipSettings(fast, (LOOPBACK, 0))


def server_config(name: str, data_dir: Path | None = None, **fields: object) -> ServerConfig:
    address = (LOOPBACK, free_port())
    config = ServerConfig(
        identity(name),
        gossip(name),
        None,
        address,
        address,
        data_dir,
        raft=RaftConfig(1.0, 1.0, 1.0),
        rpc_hold_s=10.0,
        leave_drain_s=0.05,
        reconcile_s=0.2,
        coordinate_update_s=0.1,
    )
    return replace(config, **fields)  # type: ignore[arg-type]


def client(name: str, **fields: object) -> ClientCore:
    config = ClientConfig(identity(name), gossip(name), LOOPBACK, None, rpc_hold_s=4.0)
    from proconsul.net.tls_config import TlsConfig

    metrics = Metrics()
    return ClientCore(replace(config, **fields), TlsConfig(), metrics, CallLimit(metrics))  # type: ignore[arg-type]


@asynccontextmanager
async def running(*cores: Server | ClientCore) -> AsyncIterator[None]:
    """Starts the agents, joins them to the first one, and closes them at the end."""
    configs = [core.config for core in cores if isinstance(core, Server)]
    founders = [config for config in configs if config.bootstrap or config.data_dir is None]
    assert len(founders) <= 1, "each server without a data directory begins a cluster of its own"
    try:
        for core in cores:
            await core.start()
        first = cores[0].lan.local().address
        for core in cores[1:]:
            await core.lan.join([f"{first[0]}:{first[1]}"])
        yield
    finally:
        for core in cores:
            await core.aclose()


def statuses(server: Server, node: str) -> dict[str, str]:
    """Check id to status of one node, from the server's state."""
    return {k.check_id: k.status for k in server.store.catalog.node_checks(node).value}
