"""A federation of real servers in this process, with ACLs in default deny and data directories."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any

from proconsul.app.server import Server
from proconsul.dev.waiting import equals
from proconsul.domain.federation.promotion import PromotionPlan
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.federation.primary.promotion.conflicts import saved
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.server.config import ServerConfig
from proconsul.server.subsystem import replicators_of
from proconsul.settings.acl import AclSettings, AclTokens
from proconsul.settings.raft import RaftSection
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from tests.support.configs import changed
from tests.support.server_support import gossip, identity, server_config
from tests.support.waiting import until

MASTER = "11111111-2222-3333-4444-555555555555"
ACL = AclSettings(enabled=True, default_policy="deny", enable_token_replication=True)


class Federation:
    """One server per datacenter. Their files name `dc1` as the primary."""

    def __init__(self, directory: Path, settings: dict[str, Any]) -> None:
        self._directory = directory
        self._settings = settings
        self._configs: dict[str, ServerConfig] = {}
        self.servers: dict[str, Server] = {}
        self.replication_tokens: dict[str, str] = {}
        self._cut: set[str] = set()

    async def start(self, name: str, primary: str = "dc1", **settings: Any) -> None:
        config = self._configs.get(name) or server_config(
            name,
            self._directory / name,
            wan=gossip(f"{name}.{name}"),
            bootstrap=True,
            raft=RaftSection(0.05, 0.05, 0.05),
            connect_enabled=True,
            acl=replace(ACL, tokens=AclTokens(master=MASTER)) if name == "dc1" else ACL,
            replication_token=lambda: self.replication_tokens.get(name, MASTER),
        )
        own = identity(name, datacenter=name, primary_datacenter=primary)
        server = Server(changed(config, identity=own, **self._settings, **settings), Metrics())
        others = [host_port(other.wan.local().address) for other in self.servers.values()]
        self.servers[name] = server
        self._make_cuttable(name, server)
        await server.start()
        wan = replace(config.wan, bind=server.wan.local().address)
        self._configs[name] = replace(config, wan=wan)
        await until(lambda: server.ready_for_consistent_reads)
        if others:
            await server.wan.join(others)

    def _make_cuttable(self, name: str, server: Server) -> None:
        send = server.routes.send

        async def unless_cut(to: Any, *arguments: Any) -> bytes:
            if (name in self._cut) == (to.datacenter in self._cut):
                response = await send(to, *arguments)
                if (name in self._cut) == (to.datacenter in self._cut):
                    return response
            raise TimeoutError

        server.routes.send = unless_cut

    def partition(self, *names: str) -> None:
        """Drops all calls between these datacenters and the others. Without names, ends that."""
        self._cut = set(names)

    async def stop(self, name: str) -> None:
        await self.servers.pop(name).aclose()

    async def restart(self, name: str, primary: str = "dc1", **settings: Any) -> None:
        await self.stop(name)
        await self.start(name, primary, **settings)

    async def rpc(self, name: str, method: Method, **fields: Any) -> Any:
        request = method.request(**{"datacenter": name, "token": MASTER, **fields})
        return await self.servers[name].call(method, request)

    async def promote(self, target: str, **fields: Any) -> PromotionPlan:
        return await self.rpc(target, methods.FEDERATION_PROMOTE, target=target, **fields)

    async def write(self, name: str, service: str, protocol: str = "http") -> None:
        entry = from_map({"Kind": "service-defaults", "Name": service, "Protocol": protocol})
        await self.rpc(name, methods.CONFIG_ENTRY_APPLY, op="upsert", entry=entry)

    def services(self, name: str) -> set[str]:
        return {
            entry.name for entry in self.servers[name].store.config_entries.replicated().entries
        }

    def conflicts(self, name: str) -> set[tuple[str, str]]:
        return {(row.name, row.difference) for row in saved(self.servers[name].store)}

    def primary(self, name: str) -> str:
        return self.servers[name].config.identity.primary_datacenter

    async def agree_on(self, primary: str, *names: str) -> None:
        """Waits until these datacenters, or all, follow the primary and have copied everything."""
        await until(lambda: self._problems(primary, names), accept=equals([]))

    def _problems(self, primary: str, names: tuple[str, ...]) -> list[tuple[str, str]]:
        found = []
        for name in names or self.servers:
            server = self.servers[name]
            server.context.primary_appeared.fire()  # ends the pauses between retries
            if self.primary(name) != primary or not server.ready_for_consistent_reads:
                found.append((name, self.primary(name)))
            elif self.services(name) != self.services(primary):
                found.append((name, "other entries"))
            if name != primary:
                loops = replicators_of(server.subsystems).values()
                found += [
                    (name, loop.status.problem.reason) for loop in loops if loop.status.problem
                ]
        return found


@asynccontextmanager
async def federation(directory: Path, size: int = 2, **settings: Any) -> AsyncIterator[Federation]:
    """Yields the datacenters `dc1`, `dc2`, ... once they are in sync."""
    running = Federation(directory, settings)
    try:
        for number in range(1, size + 1):
            await running.start(f"dc{number}")
        await running.agree_on("dc1")
        yield running
    finally:
        for name in list(running.servers):
            await running.stop(name)
