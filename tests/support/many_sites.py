"""Hundreds of datacenters for the real collector and matrix, on a model of the network. Use virtual time.

Only the single probes are replaced. Each takes three round trips, and one that cannot arrive times out.
"""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest import mock

from proconsul.diagnostics.client import SiteClient
from proconsul.domain.base import encode
from proconsul.domain.diagnosis.causes import handshakes, routes
from proconsul.domain.federation.gateway_banner import RELAY_PREFIX, Banner
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.federation.reachability import Reachability
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.topology import Topology
from proconsul.domain.operator.types import RaftConfigurationResponse, RaftServer
from proconsul.federation.status import collector, reports
from proconsul.federation.status.coverage import EVERYWHERE, Coverage, neighbours
from proconsul.federation.status.documents import encoded
from proconsul.federation.status.failures import Failure
from proconsul.federation.status.probe import PROBE_S, FederationProber, ProbeOutcome
from proconsul.federation.status.status_report import FederationStatus
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.federation.transport.locator import Gateway, GatewayLocator, GatewaySource
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination, DialStage
from proconsul.rpc.errors import TransportError
from proconsul.rpc.table import Method
from tests.support.federation_support import gateway_node, soon, state
from tests.support.probe_report_support import wall

HUB = "frankfurt"
_SILENCE = Failure.at(DialStage.SNI, routes.BEYOND_GATEWAY, "no answer", (), timed_out=True)


class ManySites:
    """Relays and their spokes. Kiosks and ships are outbound-only, and ships are often offline."""

    def __init__(self, total: int, relays: tuple[str, ...] = (HUB,)) -> None:
        kinds = ["ship", "kiosk", "kiosk", "depot", *["shop"] * 6]
        spokes = sorted(f"{kinds[n % 10]}-{n:03}" for n in range(total - len(relays)))
        self.names = [*relays, *spokes]
        self.ships = {name for name in spokes if name.startswith("ship")}
        declared = {
            name: Reachability(outbound_only=True, often_offline=name in self.ships)
            for name in spokes
            if name.startswith(("ship", "kiosk"))
        }
        self.topology = Topology(1, relays, tuple(spokes))
        self.roles = Roles(relaying=self.topology, reachabilities=declared)
        self.off: set[str] = set()
        self.silent: set[str] = set()
        """Of those that are off, these count as switched off, since no call has come from them either."""
        self.closed: set[str] = set()
        """These call out, but cannot be called."""
        self.expired: set[str] = set()
        self.banners: dict[str, Banner] = {}
        self.pings = 0
        self.dialled: set[str] = set()
        """The datacenters whose WAN address a server has probed."""
        self._gateways = {
            name: gateway_node((f"10.0.{n}.2", 8443), (f"198.51.100.{n}", 8443), datacenter=name)
            for n, name in enumerate(self.names, 1)
        }

    def next_hop(self, source: str, to: str) -> str:
        """Returns the first hop of a working route, or ""."""
        if source == to:
            return to
        if source in self.off or to in self.off or to in self.closed:
            return ""
        return next((hop for hop in self.topology.next_hops(source, to) if hop not in self.off), "")

    async def status(self, here: str = HUB, coverage: Coverage = EVERYWHERE) -> FederationStatus:
        names = coverage.select(self.roles, here, HUB, self.names)
        states = [state(name, self._gateways[name]) for name in names]
        locator = GatewayLocator(here, HUB, random.Random(1))
        locator.update(states, [self._gateways[here]])
        pinged = neighbours(self.topology, here, HUB, names)
        vantage = Vantage(
            node="s1",
            datacenter=here,
            primary_datacenter=HUB,
            domain="consul",
            is_leader=True,
            has_managed_ca=True,
            states=states,
            local_gateways=[self._gateways[here]],
            call=partial(self._rpc, here),
            dialer=(self, here),
            locator=locator,
            connect=mock.sentinel.connect,
            is_silent=lambda _: False,
            join_errors={},
            with_other_gossip_key=(),
            applicants=(),
            replication=None,
            replication_token="",
            publishing_error="",
            listed=(),
            beliefs=lambda: reports.Beliefs(here, "s1", HUB),
            send=self._inspect,
            is_quiet=True,
            topology=self.topology,
            runs_consul=lambda _: False,
            outbound_only=self.roles.outbound_only,
            often_offline=frozenset(self.ships),
            unresponsive={name for name in pinged if not self.next_hop(here, name)},
            last_seen=self._last_seen(),
            silent_since=lambda name: self._last_seen()[name] if name in self.silent else None,
        )
        servers = [WanServer("s1", name, ("10.0.0.1", 8300), "alive", True) for name in names]
        return await collector.gather(vantage, servers, soon(60))

    def client(self, here: str = HUB) -> SiteClient:
        return SiteClient(partial(self._rpc, here), "", here)

    async def _inspect(self, to: Destination, *_: object) -> bytes:
        beliefs = reports.Beliefs(to.datacenter, "s1", HUB)
        return encode(encoded(reports.Inspection(beliefs, is_leader=True, findings=())))

    def _last_seen(self) -> dict[str, float]:
        return {name: wall() - 600 * n**2 for n, name in enumerate(sorted(self.off), 1)}

    async def _rpc(self, here: str, method: Method, request: Any) -> Any:
        if method is methods.CATALOG_LIST_DATACENTERS:
            return self.names
        if method is methods.FEDERATION_LAST_KNOWN:
            return LastKnown(self._last_seen())
        name = request.datacenter
        if not self.next_hop(here, name):
            await asyncio.Event().wait()
        if name in self.expired:
            raise TransportError("the handshake has failed", safe_to_retry=True)
        if method is methods.OPERATOR_RAFT_GET_CONFIGURATION:
            return RaftConfigurationResponse([RaftServer("s1", "s1", leader=True)])
        if method is not methods.INTERNAL_FEDERATION_SURVEY:
            return "10.0.0.1:8300"
        status = await self.status(name, Coverage(request.towards, request.neighbours_only))
        gateways = {
            row.datacenter: [self._registered(row.datacenter)] for row in status.datacenters
        }
        shared = {key: getattr(status, key) for key in reports.ProbeSummary.__struct_fields__}
        return encoded(reports.ProbeReport(**shared, gateways=gateways))

    def _registered(self, name: str) -> reports.RegisteredGateway:
        lan, wan = (f"{self._gateways[name].best_address(wan=w)[0]}:8443" for w in (False, True))
        return reports.RegisteredGateway("gw", "mesh-gateway", lan, wan)


class _ModelProber(FederationProber):
    def __init__(self, domain: str, dialer: Any, *rest: Any) -> None:
        super().__init__(domain, dialer, *rest)
        self._sites, self._here = dialer

    def _round_trip_s(self, to: str) -> float:
        return 0.02 + sum(map(ord, self._here + to)) * 7 % 60 / 1000

    async def _travel(self, source: str, to: str) -> str:
        hop = self._sites.next_hop(source, to)
        left_s = self._until(PROBE_S) - asyncio.get_running_loop().time()
        needed_s = 3 * self._round_trip_s(to) if hop else PROBE_S
        await asyncio.sleep(min(left_s, needed_s))
        return hop if needed_s < left_s else ""

    async def _pinged(self, to: str) -> ProbeOutcome:
        self._sites.pings += 1
        if not await self._travel(self._here, to):
            return ProbeOutcome(_SILENCE)
        if to in self._sites.expired:
            reason = "the certificate has expired"
            return ProbeOutcome(Failure.at(DialStage.TLS, handshakes.EXPIRED, reason))
        return ProbeOutcome(None, self._round_trip_s(to), PeerInfo(("10.0.0.2", 8443), alpn="rpc"))

    async def timed(self, call: Any, method: Any, request: Any) -> Any:
        response, outcome = await super().timed(call, method, request)
        return response, ProbeOutcome(
            None, self._round_trip_s(request.datacenter)
        ) if response else outcome

    async def server(self, to: Destination, **_: Any) -> ProbeOutcome:
        return await self._pinged(to.datacenter)

    async def ping_through(
        self, gateway: Gateway, datacenter: str, *_: Any, **__: Any
    ) -> ProbeOutcome:
        if gateway.source is not GatewaySource.CATALOG:
            self._sites.dialled.add(datacenter)
        return await self._pinged(datacenter)

    async def _read(self, gateway: Gateway, datacenter: str, *_: Any) -> str:
        hop = await self._travel(self._here, datacenter)
        return self._sites.banners.get(datacenter, Banner.READY) if hop else ""

    async def route_banners(self, gateways: Any, datacenter: str, *_: Any) -> list[str]:
        hop = await self._travel(self._here, datacenter)
        sender = Banner.READY if hop == datacenter else RELAY_PREFIX + hop
        return [f"HTTP/1.1 200\r\nserver: {sender}\r\n" if hop else ""]

    async def has_low_mtu(self, *_: Any) -> bool:
        return False

    async def call_through(self, *_: Any) -> bytes:
        raise TimeoutError

    async def dial_back(self, gateway: Gateway, datacenter: str, *_: Any) -> Any:
        return None if await self._travel(datacenter, self._here) else routes.BEYOND_GATEWAY


@contextmanager
def modelled_probes() -> Iterator[None]:
    with mock.patch.object(collector, "FederationProber", _ModelProber):
        yield
