"""Servers and clients on loopback with timings that are fast, but outlast the pauses of a busy machine."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path

from msgspec.structs import asdict

from proconsul.agent.call_limit import CallLimit
from proconsul.agent.client import ClientCore
from proconsul.app.server import Server
from proconsul.cluster.identity import Identity
from proconsul.cluster.pools import GossipSettings
from proconsul.config.runtime import RuntimeConfig
from proconsul.dev.ports import free_port
from proconsul.gossip.core.memberlist.config import consul_lan_config
from proconsul.net.tls_config import TlsConfig
from proconsul.server.config import ServerConfig
from proconsul.settings.raft import RaftSection
from proconsul.telemetry.metrics import Metrics
from tests.support.configs import changed, runtime_config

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
    common = client_config(
        name,
        server=True,
        rpc_bind=address,
        rpc_advertise=address,
        data_dir=str(data_dir or ""),
        raft=RaftSection(1.0, 1.0, 1.0),
        rpc_hold_timeout_s=10.0,
        leave_drain_time_s=0.05,
        coordinate_update_period_s=0.1,
    )
    return changed(ServerConfig(**asdict(common), lan=gossip(name), reconcile_s=0.2), **fields)


def client_config(name: str, **fields: object) -> RuntimeConfig:
    config = runtime_config(
        name, identity=identity(name), rpc_bind=(LOOPBACK, 0), rpc_hold_timeout_s=4.0
    )
    return changed(config, **fields)


def client(name: str, lan: GossipSettings | None = None, **fields: object) -> ClientCore:
    config = client_config(name, **fields)
    metrics = Metrics()
    return ClientCore(config, lan or gossip(name), TlsConfig(), metrics, CallLimit(metrics))


@asynccontextmanager
async def running(*cores: Server | ClientCore) -> AsyncIterator[None]:
    """Starts the agents, joins them to the first one, and closes them at the end."""
    configs = [core.config for core in cores if isinstance(core, Server)]
    founders = [config for config in configs if config.bootstrap or config.state_dir is None]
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
