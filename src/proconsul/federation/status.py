"""The report on the federation from one server: which datacenters are reachable, or which hop fails and why.

The server probes everything at the same time: every server over the route of normal calls, and every
gateway separately. Most failures behind a gateway look alike, since the connection ends before ServerHello.
The server then asks the same gateway for a name of its own datacenter, and the other datacenter's gateways
directly, if it has a route to them. The responses show whether the local gateway is at fault.

The report is the JSON of `GET /v1/internal/federation-status` and of `federation status -json`:

    Datacenter, PrimaryDatacenter, Node, Leader
    Healthy          true if every datacenter is reachable, and replication has no problems
    Route            how this server reaches the others, in words
    Replication      null in the primary, else Running (only on the leader), LastSuccess, LastFailure,
                     LastError, Remedy, FailuresInARow, RemoteIndex, LagStates, LagIndexes
      Problems[]         of all replicated data: Kinds, Reason, Remedy; null if Consul leads
    Certificates[]   that this server uses: Use, Subject, ValidUntil, EndsSoon, Remedy
    Datacenters[]    Datacenter, Primary, Local, <outcome>, Leader, AliveServers, FailedServers,
                     FederationState (null or Gateways, UsableGateways, ModifyIndex, PrimaryModifyIndex)
      Servers[]          Node, Address, Status, <outcome>
      Gateways[]         that lead there: Address, Source (configured, replicated or catalog),
                         LastDial (ok, failed or none), <outcome>, and Used, which is false if no gateway
                         is healthy and registered: the rows are then the last ones that were registered
      RemoteGateways[]   asked directly if a gateway of ours is silent: Address, <outcome>
      UnusableGateways[] registered, but not used: Address, Reason

An <outcome> is Reachable and RoundTripMS. If it failed, it also has Hop, Cause, Reason and Remedy, and for
certificates NeededName and OfferedNames. A server or gateway that answered has Peer: Address, and for TLS
ServerName, Names and ALPN. Times are in RFC 3339.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import Any, Protocol

from msgspec import Struct

from proconsul.domain.catalog import CheckServiceNode
from proconsul.domain.federation import FederationState
from proconsul.federation.dialer import TlsConnect
from proconsul.federation.locator import (
    Gateway,
    GatewayLocator,
    GatewaySource,
    addresses,
    usable,
)
from proconsul.federation.replicator import ReplicationStatus
from proconsul.federation.status_causes import (
    Cause,
    Failure,
    denied,
    is_denial,
    is_silent,
)
from proconsul.federation.status_diagnosis import Diagnosis
from proconsul.federation.status_probe import FederationProber, ProbeOutcome
from proconsul.federation.status_rows import replication_json, state_json, unusable_json
from proconsul.rpc.dialer import Destination, Dialer
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import host_port
from proconsul.util.defaults import STATUS_S

SERVERS_MAX = 16
GATEWAYS_MAX = 16
"""Limits for one datacenter in a report."""
STRANGERS_MAX = 64
"""How many datacenters without a federation state are probed. Gossip may name thousands of invented ones."""


class WanServer(Struct, frozen=True):
    """A server in the WAN pool. `status` is Serf's: alive, failed, leaving or left."""

    node: str
    datacenter: str
    address: tuple[str, int]
    status: str


class StatusServer(Protocol):
    """The server that makes the report. All methods run on the main loop."""

    @property
    def datacenter(self) -> str: ...

    @property
    def primary_datacenter(self) -> str: ...

    @property
    def node(self) -> str: ...

    @property
    def domain(self) -> str: ...

    @property
    def is_leader(self) -> bool: ...

    @property
    def dialer(self) -> Dialer:
        """Connects in the same way as for every call."""
        ...

    @property
    def locator(self) -> GatewayLocator | None:
        """None without federation through mesh gateways."""
        ...

    @property
    def connect(self) -> TlsConnect | None:
        """Connects through one gateway; None without federation through mesh gateways."""
        ...

    @property
    def replication(self) -> ReplicationStatus | None:
        """None in the primary datacenter."""
        ...

    def wan_servers(self) -> Sequence[WanServer]: ...

    def is_silent(self, datacenter: str) -> bool:
        """Returns True if calls to the datacenter are not sent, because it did not answer earlier ones."""
        ...

    def states(self) -> Sequence[FederationState]: ...

    def local_gateways(self) -> Sequence[CheckServiceNode]: ...

    async def leader_of(self, datacenter: str, deadline: float) -> str:
        """Returns the response of `Status.Leader` there; "" without a leader. Raises `ProconsulError`."""
        ...

    @property
    def has_replication_token(self) -> bool: ...

    @property
    def publishing_error(self) -> str:
        """The primary's last error when we published our gateways there; "" if it accepted them."""
        ...

    async def read_in_primary(self, deadline: float) -> None:
        """Reads a federation state in the primary, as replication does. Raises `ProconsulError`."""
        ...


async def gather(
    server: StatusServer, deadline: float, dialer: Dialer | None = None
) -> dict[str, Any]:
    """Returns the report by `deadline` (event loop's clock), and after `STATUS_S` at the latest.

    `dialer` takes the place of the server's own.
    """
    loop = asyncio.get_running_loop()
    deadline = min(deadline, loop.time() + STATUS_S)
    prober = FederationProber(
        server.domain, dialer or server.dialer, server.connect, deadline, server.is_silent
    )
    names = {state.datacenter for state in server.states()}
    names |= {server.datacenter, server.primary_datacenter}
    members = _by_datacenter(server.wan_servers(), names)
    rows = await run_concurrently(
        "federation-status",
        [_Datacenter(server, prober, name, members[name]).report() for name in sorted(members)],
    )
    locator = server.locator
    return {
        "Datacenter": server.datacenter,
        "PrimaryDatacenter": server.primary_datacenter,
        "Node": server.node,
        "Leader": server.is_leader,
        "Healthy": all(row["Reachable"] for row in rows),
        "Route": locator.describe() if locator is not None else "mesh gateways are not used",
        "Replication": replication_json(server.replication),
        "Datacenters": rows,
    }


def _by_datacenter(servers: Sequence[WanServer], names: set[str]) -> dict[str, list[WanServer]]:
    """Returns the servers to probe in these datacenters and in `STRANGERS_MAX` others, alive ones first."""
    found: dict[str, list[WanServer]] = {name: [] for name in names}
    staying = [member for member in servers if member.status != "left"]
    for member in sorted(staying, key=lambda each: (each.status != "alive", each.node)):
        if member.datacenter in found or len(found) < len(names) + STRANGERS_MAX:
            listed = found.setdefault(member.datacenter, [])
            if len(listed) < SERVERS_MAX:
                listed.append(member)
    return found


class _Datacenter:
    """One datacenter in the report."""

    def __init__(
        self, server: StatusServer, prober: FederationProber, name: str, members: list[WanServer]
    ) -> None:
        self._server, self._prober, self.name = server, prober, name
        self._is_own = name == server.datacenter
        self._members = members
        self._state = next((s for s in server.states() if s.datacenter == name), None)
        locator = server.locator
        self._gateways: list[Gateway] = []
        self._has_route = True
        if locator is not None and server.connect is not None:
            known = locator.known(name)
            self._has_route = bool(known)
            self._gateways = (known or locator.unused())[:GATEWAYS_MAX]
        self._diagnosis = Diagnosis(
            name,
            locator,
            self._gateways,
            self._registered(),
            is_own=self._is_own,
            has_route=self._has_route,
            has_servers=bool(members),
        )

    async def report(self) -> dict[str, Any]:
        """Probes the datacenter, and probes more if the results do not explain a failure."""
        name, prober, server = self.name, self._prober, self._server
        calls: list[Coroutine[Any, Any, Any]] = [
            prober.timed(partial(server.leader_of, name)),
            self._check_permissions(),
            *(prober.gateway(gateway, name) for gateway in self._gateways),
            *(prober.server(Destination(name, m.node, m.address)) for m in self._members),
        ]
        (leader, whole_route), refused, *rest = await run_concurrently("federation-status", calls)
        through: list[ProbeOutcome] = rest[: len(self._gateways)]
        direct: list[ProbeOutcome] = rest[len(self._gateways) :]
        remote: list[tuple[Gateway, ProbeOutcome]] = []
        if any(o.failure is not None and is_silent(o.failure) for o in through):
            through, remote = await self._look_beyond(through)
        servers = [
            self._diagnosis.server(m.node, o, through)
            for m, o in zip(self._members, direct, strict=True)
        ]
        failure = self._diagnosis.verdict(whole_route, leader, servers, through) or refused
        row: dict[str, Any] = {
            "Datacenter": name,
            "Primary": name == server.primary_datacenter,
            "Local": self._is_own,
            **ProbeOutcome(failure, whole_route.round_trip_s).as_json(),
            "Leader": leader,
            "AliveServers": sum(m.status == "alive" for m in self._members),
            "FailedServers": sum(m.status != "alive" for m in self._members),
            "Servers": [
                {
                    "Node": m.node,
                    "Address": host_port(m.address),
                    "Status": m.status,
                    **o.as_json(),
                }
                for m, o in zip(self._members, servers, strict=True)
            ],
            "Gateways": self._gateway_rows(through),
            "FederationState": state_json(self._state),
            "UnusableGateways": unusable_json(self._registered()),
        }
        if remote:
            row["RemoteGateways"] = [{"Address": str(g), **o.as_json()} for g, o in remote]
        return row

    def _registered(self) -> Sequence[CheckServiceNode]:
        """Returns every gateway of the datacenter that we know of, healthy or not."""
        if self._is_own:
            return self._server.local_gateways()
        return self._state.mesh_gateways or () if self._state is not None else ()

    async def _check_permissions(self) -> Failure | None:
        """Returns a failure if the primary denies us permissions that the federation needs."""
        server = self._server
        if self._is_own or self.name != server.primary_datacenter or server.locator is None:
            return None

        async def ask(until: float) -> str:
            await server.read_in_primary(until)
            return ""

        read = (await self._prober.timed(ask))[1].failure
        if read is not None and read.cause is Cause.ACL:
            return denied(self.name, "read", read.reason, has_token=server.has_replication_token)
        if is_denial(error := server.publishing_error):
            return denied(self.name, "write", error, has_token=server.has_replication_token)
        return None

    # -- behind a gateway ------------------------------------------------------------------

    async def _look_beyond(
        self, through: list[ProbeOutcome]
    ) -> tuple[list[ProbeOutcome], list[tuple[Gateway, ProbeOutcome]]]:
        """Asks silent gateways for our own datacenter, and the remote gateways directly."""
        silent = [
            gateway
            for gateway, outcome in zip(self._gateways, through, strict=True)
            if outcome.failure is not None and is_silent(outcome.failure)
        ]
        local = [g for g in silent if g.source is GatewaySource.CATALOG and not self._is_own]
        remote = [] if self._is_own else self._remote()
        calls = [self._prober.gateway(g, self._server.datacenter) for g in local]
        calls += [self._prober.gateway(g, self.name) for g in remote]
        outcomes = await run_concurrently("federation-status", calls)
        home = dict(zip(local, outcomes, strict=False))
        beyond = list(zip(remote, outcomes[len(local) :], strict=True))
        diagnosed = [
            self._diagnosis.gateway(gateway, outcome, home.get(gateway), beyond)
            for gateway, outcome in zip(self._gateways, through, strict=True)
        ]
        return diagnosed, beyond

    def _remote(self) -> list[Gateway]:
        """Returns the datacenter's gateways, to be asked directly.

        If none is healthy or registered any more, these are the last ones, since they explain the outage.
        """
        found = addresses(usable(self._registered()), wan=True)
        if found or self._server.locator is None:
            return [Gateway(address, GatewaySource.REPLICATED) for address in found[:GATEWAYS_MAX]]
        return self._server.locator.last_registered(self.name)[:GATEWAYS_MAX]

    def _gateway_rows(self, through: Sequence[ProbeOutcome]) -> list[dict[str, Any]]:
        locator = self._server.locator
        now = asyncio.get_running_loop().time()
        rows = []
        for gateway, outcome in zip(self._gateways, through, strict=True):
            failed = locator is not None and locator.is_failed(gateway, self.name, now)
            rows.append(
                {
                    "Address": str(gateway),
                    "Source": gateway.source.value,
                    # Within our own datacenter, servers are dialled without gateways
                    "LastDial": "none" if self._is_own else "failed" if failed else "ok",
                    "Used": self._has_route,
                    **outcome.as_json(),
                }
            )
        return rows
