"""Finds out who needs this machine, and refuses to take it away from them."""

from copy import replace
from dataclasses import dataclass

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import Client
from proconsul.domain.enrolment.machines import GATEWAY, GATEWAY_SERVICE
from proconsul.federation.status.probed_route import FoundBy
from proconsul.federation.status.status_report import FederationStatus
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.installed import Installed
from proconsul.host.status.observer import to_report
from proconsul.util.listing import some_names
from proconsul.util.refusal import Refusal

_PRESENT = 1, 4
"""The statuses of gossip for alive and failed. A failed machine may return, unlike one that has left."""


@dataclass(frozen=True, kw_only=True)
class Dependents:
    """What stays behind without this machine. No set of names includes its own."""

    datacenter: str
    machines: frozenset[str] = frozenset()
    """The other machines of its datacenter."""
    datacenters: frozenset[str] = frozenset()
    is_last_gateway: bool = False
    is_voter: bool = False
    voters: frozenset[str] = frozenset()
    responding: frozenset[str] = frozenset()
    """The servers of its datacenter that respond now."""
    has_leader: bool = True
    is_primary: bool = False
    """True for a server of the primary."""
    spokes: frozenset[str] = frozenset()
    """For a server of the only relay, the datacenters that reach the primary through it."""

    @property
    def is_last_server(self) -> bool:
        return self.is_voter and not self.voters

    def refusal(self) -> Refusal | None:
        """Returns what others would lose with this machine, if anything."""
        here = self.datacenter
        if self.is_last_server:
            return self._refusal_of_last_server()
        # Only a leader can remove the vote. Without one, the majority is that of all present voters.
        size = len(self.voters) + (not self.has_leader)
        if self.is_voter and len(self.voters & self.responding) <= size // 2:
            silent = some_names(sorted(self.voters - self.responding))
            first = f"first start {silent}" if silent else "first wait until it has a leader"
            return Refusal(f"{here} would lose its quorum: {first}")
        if self.is_last_gateway and self.datacenters and self.machines:
            return Refusal(
                f"{here} has no other working gateway, and would be cut off from the other datacenters:"
                f" first add one with `proconsul federation invite -role gateway {here}`"
            )
        return None

    def _refusal_of_last_server(self) -> Refusal | None:
        here = self.datacenter
        if self.is_primary and self.datacenters:
            return Refusal(
                f"{some_names(sorted(self.datacenters))} would lose the primary: first add a server to"
                f" {here}, or choose another primary with `proconsul federation promote`"
            )
        if self.spokes:
            return Refusal(
                f"{some_names(sorted(self.spokes))} would lose the only relay to the primary: first"
                " choose another with `proconsul federation relays`"
            )
        if self.machines:
            return Refusal(
                f"{some_names(sorted(self.machines))} would lose the last server of {here}: first add"
                " another server, or reset these machines"
            )
        return None


def own_agent(machine: Installed) -> Client:
    """Returns a client with the recovery token, which works without servers. Raises `CommandError`."""
    secret = host.read(machine.folder / texts.RECOVERY_TOKEN_FILE).strip()
    return machine.client(secret or machine.operator_token())


def observe_dependents(machine: Installed) -> Dependents:
    """Asks the agent, unless the machine is neither a server nor a gateway. Raises `CommandError`."""
    config = machine.config
    is_gateway = (machine.folder / texts.GATEWAY_TOKEN_FILE).exists() or bool(
        machine.stamp and GATEWAY in machine.stamp.roles
    )
    if not (config.server or is_gateway):
        return Dependents(datacenter=config.datacenter)
    own = {config.node_name}
    reader = machine.agent(AgentTokenKind.DNS).using(stale=True)
    members = (row.name for row in reader.agent.members() if row.status in _PRESENT)
    gateways = {row.node.node for row in reader.health.service(GATEWAY_SERVICE, passing=True)}
    found = Dependents(
        datacenter=config.datacenter,
        machines=frozenset(members) - own,
        datacenters=frozenset(reader.catalog.datacenters()) - {config.datacenter},
        is_last_gateway=is_gateway and not gateways - own,
    )
    return _with_servers(found, machine) if config.server else found


def _with_servers(found: Dependents, machine: Installed) -> Dependents:
    """Servers are probed, because gossip lists a dead one as alive for a while."""
    here = found.datacenter
    node = machine.config.node_name
    raft = machine.agent(AgentTokenKind.REPLICATION).operator.raft_configuration(stale=True)
    voters = frozenset(row.node for row in raft.servers if row.voter)
    status = to_report(own_agent(machine).federation.status(), FederationStatus)
    probes = status.routes[here].probes_of(FoundBy.SERVER)
    is_only_relay = tuple(status.relays) == (here,)
    return replace(
        found,
        datacenters=found.datacenters | status.routes.keys() - {here},
        is_voter=node in voters,
        voters=voters - {node},
        responding=frozenset(probe.node for probe in probes if not probe.failed_hop),
        has_leader=any(row.leader for row in raft.servers),
        is_primary=status.primary_datacenter == here,
        spokes=frozenset((*status.spokes, *status.branches) if is_only_relay else ()),
    )
