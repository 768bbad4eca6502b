"""The report on the federation from one server: which datacenters are reachable, or which hop fails and why.

The server probes everything at the same time: every server over the route of normal calls, and every
gateway separately. Each gateway is also asked for the banner of the gateway at the far end, and a server
there is asked to dial back. All of this passes a firewall that is open only between gateways.

The report is the JSON of `GET /v1/internal/federation-status` and of `federation status -json`:

    Datacenter, PrimaryDatacenter, Node, Leader
    Healthy          true if every datacenter is reachable without problems, and replication has none
    Route            how this server reaches the others, in words
    Replication      null in the primary, else Running (only on the leader), LastSuccess, LastFailure,
                     LastError, Remedy, FailuresInARow, RemoteIndex, LagStates, LagIndexes
      Problems[]         of all replicated data: Kinds, Reason, Remedy; null if Consul leads
    Certificates[]   that this server uses: Use, Subject, ValidUntil, EndsSoon, Remedy
    Datacenters[]    Datacenter, Primary, Local, <outcome>, Leader, AliveServers, FailedServers,
                     FederationState (null or Gateways, UsableGateways, ModifyIndex, PrimaryModifyIndex)
      CutBy[]            the faults that stop calls from or to it, as in Fault
      Problems[]         that stop calls although it is reachable: a failure, and Inbound
      Warnings[]         failures that calls get around: some of its gateways cannot be reached
      Servers[]          Node, Address, Status, <outcome>
      Gateways[]         that lead there: Address, Source (configured, replicated or catalog),
                         LastDial (ok, failed or none), <outcome>, and Used, which is false if no gateway
                         is healthy and registered: the rows are then the last ones that were registered
      RemoteGateways[]   asked directly if a gateway of ours is silent: Address, <outcome>
      UnusableGateways[] registered, but not used: Address, Reason

An <outcome> is Reachable and RoundTripMS. If it failed, it also has Hop, Cause, Reason and Remedy, perhaps
Suspects, and for certificates NeededName and OfferedNames. A server or gateway that answered has Peer:
Address, and for TLS ServerName, Names and ALPN. Times are in RFC 3339. Failures with the same Fault, such as
`gateway/dc2`, have one cause.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Protocol

from msgspec import Struct

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.federation.states import FederationState
from proconsul.federation.status.blame import add_faults
from proconsul.federation.status.causes import (
    Cause,
    is_silent,
)
from proconsul.federation.status.datacenter import DatacenterStatus
from proconsul.federation.status.probe import GATEWAYS_MAX, FederationProber
from proconsul.federation.status.rows import replication_json
from proconsul.federation.transport.dialer import TlsConnect
from proconsul.federation.transport.locator import (
    GatewayLocator,
)
from proconsul.rpc.dialer import Dialer
from proconsul.runtime.scope import run_concurrently
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.util.defaults import STATUS_S

SERVERS_MAX = 16
"""The limit for one datacenter in a report."""
STRANGERS_MAX = 64
"""How many datacenters without a federation state are probed. Gossip may name thousands of invented ones."""


class WanServer(Struct, frozen=True):
    """A server in the WAN pool. `status` is Serf's: alive, failed, leaving or left."""

    node: str
    datacenter: str
    address: tuple[str, int]
    status: str
    is_proconsul: bool = False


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

    def join_error(self, datacenter: str) -> str:
        """Returns why this server cannot join the datacenter in the WAN pool; "" if it has."""
        ...

    def applicants(self) -> Sequence[str]:
        """Returns the datacenters that have lately tried to join the WAN pool through this server."""
        ...

    def is_silent(self, datacenter: str) -> bool:
        """Returns True if calls to the datacenter are not sent, because it did not answer earlier ones."""
        ...

    def states(self) -> Sequence[FederationState]: ...

    def local_gateways(self) -> Sequence[CheckServiceNode]: ...

    async def leader_of(self, datacenter: str, deadline: float) -> str:
        """Returns the response of `Status.Leader` there; "" without a leader. Raises `ProconsulError`."""
        ...

    @property
    def has_managed_ca(self) -> bool: ...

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
    servers = server.wan_servers()
    names |= set(server.applicants()) - {member.datacenter for member in servers}
    members = _by_datacenter(servers, names)
    parts = {
        name: DatacenterStatus(server, prober, name, members[name]) for name in sorted(members)
    }
    home = parts[server.datacenter]  # it gets the first slots, because all diagnoses depend on it
    others = (part.probe() for part in parts.values() if part is not home)
    await run_concurrently("federation-status", [home.probe(), *others])
    rows = await run_concurrently(
        "federation-status", [part.report(home) for part in parts.values()]
    )
    add_faults(server.datacenter, rows)
    locator = server.locator
    return {
        "Datacenter": server.datacenter,
        "PrimaryDatacenter": server.primary_datacenter,
        "Node": server.node,
        "Leader": server.is_leader,
        "Healthy": all(row["Reachable"] and not row["Problems"] for row in rows),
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


async def dial_back(server: StatusServer, datacenter: str, node: str) -> str:
    """Connects to a server through our own gateways, as libp2p's AutoNAT does for a peer behind NAT.

    Returns "" or the value of a `Cause`. It is `BEYOND_GATEWAY` only if all is well on our side.
    """
    locator = server.locator
    if locator is None or server.connect is None:
        return ""
    if not locator.has_gateways(datacenter):
        return Cause.GATEWAY_LACKS_ROUTE.value
    deadline = asyncio.get_running_loop().time() + STATUS_S
    prober = FederationProber(
        server.domain, server.dialer, server.connect, deadline, lambda _: False
    )
    gateways = locator.known(server.datacenter)[: GATEWAYS_MAX // 2]  # all probes run concurrently
    calls = [prober.gateway(gateway, datacenter, node) for gateway in gateways]
    calls += [prober.gateway(gateway, server.datacenter) for gateway in gateways]
    outcomes = await run_concurrently("dial-back", calls)
    cause = Cause.NO_GATEWAY
    for outcome, at_home in zip(outcomes, outcomes[len(gateways) :], strict=False):
        if outcome.failure is None:
            return ""
        if at_home.banner not in (None, Banner.READY):
            cause = Cause.GATEWAY_TOKEN
        elif at_home.is_ok:
            has_arrived = outcome.banner and is_silent(outcome.failure)
            cause = Cause.SERVER_DOWN if has_arrived else outcome.failure.cause
    return cause.value
