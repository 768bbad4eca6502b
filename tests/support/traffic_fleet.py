"""The real reporters of two agents and the endpoints of their leader, in virtual time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

from proconsul.agent.local_state import LocalState
from proconsul.agent.traffic_reporter import TrafficReporter
from proconsul.cluster.identity import Identity
from proconsul.compat import capabilities
from proconsul.diagnostics.calls.facts import MeshCall
from proconsul.diagnostics.calls.observed import with_observed_calls
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.traffic import Callee, TrafficRequest
from proconsul.gossip.core.serf import MemberStatus
from proconsul.mesh.traffic.endpoints import live_traffic
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from proconsul.runtime.scope import TaskScope
from tests.support.counting_envoy import CountingEnvoy
from tests.support.endpoint_support import ServerInMemory, authorizer_for, registration

NODES = 'node_prefix "" { policy = "read" }\n'
EVERYTHING = NODES + 'service_prefix "" { policy = "read" }\n'
API = Callee("api", "dc2")


def reading(*services: str) -> str:
    return "".join(f'service "{name}" {{ policy = "read" }}\n' for name in services)


class Fleet:
    """It also stands for the leader's gossip pool. A token is the text of its rules."""

    def __init__(self, scope: TaskScope) -> None:
        self.scope = scope
        self.server = ServerInMemory()
        self.server.serve(live_traffic(self.server, self))
        self.table = self.server.table
        self.agents: dict[str, TrafficReporter] = {}
        self.silent: set[str] = set()
        self.queries = 0
        self.web = CountingEnvoy("web-proxy", API, Callee("db", "dc1"), Callee("api", peer="bank"))
        self.db = CountingEnvoy("db-proxy", API)

    async def register(self, node: str, service: str, envoy: Any = None) -> None:
        name = f"{service}-proxy"
        proxy = c.NodeService(
            c.CONNECT_PROXY, name, name, port=1, proxy=c.ConnectProxyConfig(service)
        )
        rules = EVERYTHING.replace("read", "write")
        await self.rpc(
            methods.CATALOG_REGISTER, registration(node=node, service=proxy, token=rules)
        )
        if envoy:
            self.agents[node] = TrafficReporter(
                identity=Identity(node, "i", "dc1", "dc1"),
                call=self.rpc,
                tokens=SimpleNamespace(agent=f'node "{node}" {{ policy = "write" }}'),
                local=LocalState(node, 0.0),
                scope=self.scope,
            )
            self.agents[node].envoys.append(envoy)

    def members(self) -> list[Any]:
        tags = {capabilities.TAG: "0"}
        return [
            SimpleNamespace(name=node, tags=tags, status=MemberStatus.ALIVE) for node in self.agents
        ]

    async def query(self, name: str, **_: object) -> None:
        self.queries += 1
        for node in self.agents.keys() - self.silent:
            self.agents[node].handle_query(SimpleNamespace(name=name))

    async def rpc(self, method: Method, request: Any) -> Any:
        return await self.table[method].handler(request, Call(authorizer_for(request.token), None))

    async def rates(self, rules: str = EVERYTHING) -> Any:
        return await self.rpc(methods.TRAFFIC_RATES, TrafficRequest(token=rules))

    async def samples(self, rules: str = EVERYTHING) -> Any:
        return await self.rpc(methods.TRAFFIC_SAMPLES, TrafficRequest(token=rules))

    async def gaps(self, rules: str = EVERYTHING) -> set[tuple[str, str, str]]:
        await asyncio.sleep(2)
        return {(row.service, row.node, row.sample.gap) for row in (await self.rates(rules)).unread}

    async def why(self, role: str = "used", hops: tuple[Hop, ...] = ()) -> Report:
        await asyncio.sleep(2)
        paths = (Path("api in dc2", Verdict.WORKS, hops, role),)
        report = Report("web", "api", "dc1", Verdict.WORKS, None, paths)
        return await with_observed_calls(
            report, MeshCall("web", "api", "dc1"), EVERYTHING, self.rpc
        )


@asynccontextmanager
async def running_fleet() -> AsyncIterator[Fleet]:
    async with TaskScope("fleet") as scope:
        fleet = Fleet(scope)
        await fleet.register("N1", "web", fleet.web)
        await fleet.register("n2", "db", fleet.db)
        yield fleet
