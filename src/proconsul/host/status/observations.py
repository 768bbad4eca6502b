"""The values that `status` observes on one machine. They contain no verdicts."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

from proconsul.client.models import AgentCheck, AgentMember, AgentService, ServiceEntry
from proconsul.diagnostics.edge.report import EdgeReport
from proconsul.diagnostics.overview.server_rows import Overview
from proconsul.domain.diagnosis.findings import Cause, Finding
from proconsul.domain.diagnosis.site_report import FindingsReport
from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.domain.federation.remedies import Clause
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.federation.status.reports import ProbeSummary
from proconsul.host.entrance.probe import EntranceProbe
from proconsul.host.services.callers import AllowedUsers
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal
from proconsul.util.validity import Validity


@dataclass(frozen=True, slots=True)
class Unobserved:
    """Takes the place of a value whose request has failed."""

    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalMachine:
    """The identity of the machine, and what a command needs in order to work on it."""

    datacenter: str
    node: str
    address: str
    roles: tuple[str, ...]
    folder: Path
    """The directory of the configuration and the tokens."""
    directory: Path | None = None
    """The value of `-dir`, or None for the service of the system."""
    http_url: str = ""
    has_units: bool = True
    has_management_token: bool = False

    def found(
        self, cause: Cause, reason: str, service: str = "", **values: str | Clause
    ) -> Finding:
        """Returns a finding on this machine. The values fill the declared remedy."""
        return cause.found(
            reason, datacenter=self.datacenter, node=self.node, service=service, values=values
        )


@dataclass(frozen=True, slots=True)
class ObservedUnit:
    subject: str
    name: str
    state: str
    is_protected: bool | None = True
    """False if its Envoy does not use Unix sockets, and None if its admin interface does not respond."""


class TableState(Enum):
    """The state of one of our tables in nftables."""

    IN_FORCE = auto()
    MISSING = auto()
    """The kernel lacks it, or has other rules than the files require."""
    UNAVAILABLE = auto()
    """nft does not work."""
    OLD_CHAINS = auto()
    """It is not in force, but the chain of iptables from before the upgrade is."""


@dataclass(frozen=True, slots=True)
class ObservedCallers:
    """Who may call an added service and its upstreams."""

    service: Definition
    allowed: AllowedUsers
    is_port_open: bool = False
    """True if every user can call the application, because it listens on all addresses."""
    sharing: Sequence[tuple[str, AllowedUsers]] = ()
    """The ID and the users of each other guarded instance that has the same application."""
    are_upstreams_closed: bool = False
    refused_application: str = ""
    """The user who listens at the application's port, if the rules refuse that user."""


@dataclass(frozen=True, slots=True)
class ObservedFirewall:
    agent: TableState = TableState.IN_FORCE
    gateway: TableState = TableState.IN_FORCE
    services: TableState = TableState.IN_FORCE
    is_watched: bool = True
    """False if the unit that restores the tables does not run."""
    callers: Sequence[ObservedCallers] = ()


@dataclass(frozen=True, slots=True)
class ObservedEntrance:
    """The SSH entrance, and the Unix accounts that it replaces."""

    probe: EntranceProbe | CommandError | OSError | None = None
    """None on a machine without that role."""
    old_accounts: Sequence[str] = ()
    usable_accounts: Sequence[str] = ()
    """Those that are not locked, or still have a session."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedSystem:
    """What the files, the kernel and systemd show. It needs no agent."""

    now_s: float
    data_dir: Path
    certificate: Validity | Unobserved
    last_root: Validity | None = None
    """With the managed CA: the period of the trusted root that ends last."""
    lost_address: str = ""
    """The agent's address, if the machine no longer has it."""
    has_envoys_on_tcp: bool = False
    foreign_listeners: Mapping[int, int] = field(default_factory=dict)
    """The IDs of other users, by the port of the agent that they hold."""
    incidents: Mapping[Path, str] = field(default_factory=dict)
    fence: str | None = None
    config_fault: str = ""
    """Why the agent's last run has used the copy of the operator's files, if it has."""
    agent_unit_state: str = ""
    units: Sequence[ObservedUnit] = ()
    firewall: ObservedFirewall = ObservedFirewall()


@dataclass(frozen=True, slots=True)
class ObservedTarget:
    """One target of an upstream's discovery chain."""

    service: str
    datacenter: str
    proxies: Sequence[ServiceEntry] | Unobserved
    """For a peer's service, these are the peer's gateways."""
    instances: Sequence[ServiceEntry] = ()
    peer: str = ""
    has_subset: bool = False
    only_passing: bool = False


@dataclass(frozen=True, slots=True)
class ObservedUpstream:
    targets: Sequence[ObservedTarget]
    access: CallAccess | None = CallAccess.ALLOWED
    """None if the calls leave a branch, which lacks the intentions of other datacenters."""
    protocol: str = "tcp"
    leaves_branch: bool = False
    """True if this is a branch, and only other datacenters can take the calls."""
    allowing_rule: tuple[str, str] = ("", "")
    """The source and the destination of the intention that would allow the calls, if none does."""


@dataclass(frozen=True, slots=True)
class ObservedService:
    """A service that `services add` manages."""

    definition: Definition
    has_valid_token: bool | Unobserved = True
    outside_addresses: Sequence[str] = ()
    namesake_warning: str | None = None
    upstreams: Mapping[DeclaredUpstream, ObservedUpstream | Unobserved] = field(
        default_factory=dict
    )
    name_problems: Mapping[DeclaredUpstream, Refusal | None] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ObservedRegistrations:
    """The agent's services by ID, and its checks."""

    services: Mapping[str, AgentService]
    checks: Sequence[AgentCheck]
    proxy_problems: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """What is left out of the resources of each proxy, by its ID."""


@dataclass(frozen=True, slots=True)
class ObservedLinks:
    """A server has its whole `FederationStatus`, and a client the servers' probes of the links."""

    probes: ProbeSummary | None = None
    has_leader: Mapping[str, bool] = field(default_factory=dict)
    """By datacenter. It is observed only if the servers are too old to share their probes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineObservations:
    machine: LocalMachine
    system: ObservedSystem
    agent: AgentMember | Unobserved | None
    """None if it runs, but has no recovery token."""
    leader: str | Unobserved
    registrations: ObservedRegistrations | Unobserved
    links: ObservedLinks | Unobserved
    services: Sequence[ObservedService] = ()
    sites: FindingsReport | Unobserved | None = None
    """The services without a healthy instance. None on a client, and without a leader."""
    missing: Sequence[ServiceDeclaration] = ()
    """The services of its predecessor that it lacks."""
    edge: EdgeReport | Unobserved | None = None
    """None if API gateways do not concern this machine."""
    entrance: ObservedEntrance = ObservedEntrance()
    snapshots: Overview | list[Path] | Unobserved | None = None
    """None without a schedule. While the servers cannot report, it has the local files, the newest last."""
