"""A `Cause` declares something that can be wrong, and a `Finding` says where it was observed.

Detection belongs to the features, and their JSON reports show each finding as a `FindingRow`.

A cause resembles a `Warnable` of Tailscale. It refers to the causes from which it follows as objects, so
their graph has no cycles. A table in TOML could not be type-checked. Where a public report has one name for
different causes, each keeps that name as `reported_as`. A reader replaces an unknown cause by a stand-in.
Reasons contain names and the output of checks, so they have no code spans.
"""

from collections.abc import Mapping
from copy import replace
from enum import StrEnum
from typing import NamedTuple, Self, override

from msgspec import Struct, structs
from msgspec.structs import force_setattr

from proconsul.domain.base import ReportRecord
from proconsul.domain.federation.remedies import Clause, Remedy, Values, investigate, remedy_text
from proconsul.util.quoting import without_marks

ASK_WITH_GLOBAL_TOKEN = investigate("ask again with a global token that reads all services")
"""The remedy of a finding whose texts are hidden from the token."""

# These placeholders in a declared remedy stand for the place of the finding.
DATACENTER = "{datacenter}"
NODE = "{node}"
PEER = "{peer}"
SERVICE = "{service}"


class Severity(StrEnum):
    """How urgent a finding is, the most urgent first. The values are part of the JSON output."""

    CRITICAL = "critical"
    """Something does not work."""
    UNKNOWN = "unknown"
    """Something could not be checked."""
    WARNING = "warning"
    """Calls work, but with less redundancy, or only in part, which may be intended."""
    NOTE = "note"

    @property
    def rank(self) -> int:
        """The sort key, which is 0 for the most urgent severity."""
        return list(Severity).index(self)

    @property
    def is_fault(self) -> bool:
        """True if a report with such a finding is not healthy."""
        return self in (Severity.CRITICAL, Severity.UNKNOWN)


class Component(StrEnum):
    """The part that is at fault. The values are part of the JSON output."""

    ACL = "acl"
    AGENT = "agent"
    BUNDLE = "bundle"
    CERTIFICATE = "certificate"
    CLOCK = "clock"
    CONFIGURATION = "configuration"
    DATACENTER = "datacenter"
    """No single part is known to be at fault."""
    GATEWAY = "gateway"
    GOSSIP_KEY = "gossip-key"
    INTENTIONS = "intentions"
    LINK = "link"
    MACHINE = "machine"
    PROXY = "proxy"
    REPLICATION = "replication"
    SERVERS = "servers"
    SERVICES = "services"
    SNAPSHOTS = "snapshots"
    STREAM = "stream"


class FaultPlace(NamedTuple):
    """One failed component. Findings with the same place are its symptoms.

    JSON and RPC have it as a string, such as `gateway/dc2`.
    """

    kind: str
    """A `Component`, or a kind that only one report or a later release has."""
    site: str = ""
    """Its datacenter. It is empty if two ends differ, and nobody knows which one is wrong."""

    @classmethod
    def of_link(cls, *ends: str) -> Self:
        """Returns the network between two datacenters, which is the same in both directions."""
        return cls(Component.LINK, " and ".join(sorted(ends)))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Returns the place that has this string."""
        kind, _, site = text.partition("/")
        return cls(kind, site)

    @override
    def __str__(self) -> str:
        return f"{self.kind}/{self.site}"


class Cause(Struct, frozen=True, eq=False):
    """Something that can be wrong. Each is declared once in `causes`, so compare them with `is`."""

    id: str
    """It is unique and never changes."""
    component: Component
    severity: Severity
    description: str
    """What it means, in a sentence for the reference."""
    remedy: Remedy = ()
    """Its strings may have placeholders such as `{node}`."""
    follows_from: tuple[Cause, ...] = ()
    """The causes that explain this one if they are found at the same place."""
    same_node: bool = False
    """True if these causes explain it only when they are known to concern the same machine."""
    reported_as: str = ""
    """The name in reports, if a public report uses the ID of another cause for this one."""
    is_upkeep: bool = False
    """True if a server finds it by looking at itself, and no probe does before calls fail."""
    is_planned: bool = False
    """True if an operator has taken something out of service on purpose."""
    is_tolerated: bool = False
    """True if it is a choice that a command points out, but that does not change its exit status."""
    branch_may_report: bool = False
    """True if a branch may name it about itself. Its remedy must then disclose no secret, and have no command
    for another site. Other causes of a branch are shown as `branch-reports`."""
    may_name_services: bool = True
    """Reports for `operator:read` then show its texts only to a token that reads all services."""
    title: str = ""
    """The matrix's heading for a fault of its component, instead of the general one. `{}` is the place."""

    @property
    def code(self) -> str:
        """The value of the field `Cause` in reports."""
        return self.reported_as or self.id

    @override
    def __repr__(self) -> str:
        return f"Cause({self.id!r})"

    def remedy_for(self, **values: str | Clause) -> Remedy:
        """Returns the remedy with its placeholders filled. One without a value reads `<name>`."""
        return tuple(step.filled(values) for step in self.remedy)

    def found(
        self,
        reason: str = "",
        *,
        datacenter: str = "",
        node: str = "",
        peer: str = "",
        service: str = "",
        depends_on: tuple[str, ...] = (),
        remedy: Remedy | None = None,
        severity: Severity | None = None,
        values: Values | None = None,
    ) -> Finding:
        """Returns a finding of this cause. The default `reason` is the description.

        The place and `values` fill the declared remedy. Pass `remedy` only if the evidence selects other
        steps, and `severity` only if it shows another effect, as when a second gateway takes the calls.
        """
        place = {"datacenter": datacenter, "node": node, "peer": peer, "service": service}
        return Finding(
            cause=self,
            reason=reason or self.description,
            remedy=self.remedy_for(**place, **(values or {})) if remedy is None else remedy,
            severity=severity or self.severity,
            depends_on=depends_on,
            datacenter=datacenter,
            node=node,
            peer=peer,
            service=service,
        )


class PlainCause(Cause, frozen=True, eq=False):
    """A cause whose reasons and remedies name no service, proxy or route, so `operator:read` suffices."""

    may_name_services: bool = False


class Finding(Struct, frozen=True, kw_only=True):
    """One occurrence of a cause. A part of the place is empty if the finding is not limited to one."""

    cause: Cause
    reason: str
    """What was observed. It has names and the output of checks, so it is one line without code spans."""
    remedy: Remedy
    severity: Severity
    datacenter: str = ""
    node: str = ""
    peer: str = ""
    service: str = ""
    depends_on: tuple[str, ...] = ()
    """Other datacenters whose faults can explain it, such as the primary for a replica."""
    fault: FaultPlace | None = None
    """The failed component of which it is a symptom, if that is known."""
    seen_from: str = ""
    """The datacenter that has measured it, if it was added to a report that combines several of them."""
    cut: tuple[str, str] | None = None
    """The source and the target of the route that it cuts. They are equal if a datacenter fails inside."""
    is_member: bool = False
    """True if the server or gateway on `node` is known to fail, and is not merely suspected."""

    def __post_init__(self) -> None:
        force_setattr(self, "reason", without_marks(self.reason))

    @property
    def advice(self) -> str:
        """The remedy as text for operators."""
        return remedy_text(self.remedy)

    def without_services(self) -> Finding:
        """Returns what a token may see if it cannot read all services: at least the cause and the place."""
        if not self.cause.may_name_services:
            return self
        place = self.peer or self.node
        reason = self.cause.description + (place and f" It concerns {place}.")
        return replace(self, reason=reason, remedy=ASK_WITH_GLOBAL_TOKEN)


class FindingRow(ReportRecord, frozen=True, kw_only=True):
    """The JSON form of a finding in all reports. `catalog.received_finding` converts it back.

    Hops extend it, and have no `cause` if they work. A field that does not apply is empty.
    """

    hop: str = ""
    """The step of a call at which it was noticed."""
    datacenter: str = ""
    node: str = ""
    kind: str = ""
    """With `name`, the subject: a `peer`, a `service`, a config entry or a kind of data."""
    name: str = ""
    part: str = ""
    """A label for the part that is at fault."""
    cause: str = ""
    severity: Severity | None = None
    """None in a hop that works."""
    reason: str = ""
    remedy: str = ""
    """The text of `steps`, without a capital letter or a final full stop."""
    steps: Remedy = ()
    suspects: tuple[str, ...] = ()
    """The faults that the evidence leaves open, if the cause alone does not name one."""
    fault: str = ""
    """Findings with the same fault, such as `gateway/dc2`, have one cause."""

    def __post_init__(self) -> None:
        force_setattr(self, "reason", without_marks(self.reason))

    @staticmethod
    def of(finding: Finding) -> FindingRow:
        """Returns the row. The reason keeps its case, because it may begin with a name."""
        return FindingRow(
            datacenter=finding.datacenter,
            node=finding.node,
            kind="peer" if finding.peer else "service" if finding.service else "",
            name=finding.peer or finding.service,
            part=finding.cause.component.value,
            cause=finding.cause.code,
            severity=finding.severity,
            reason=finding.reason,
            remedy=finding.advice,
            steps=finding.remedy,
            fault=str(finding.fault or ""),
        )

    @property
    def fault_place(self) -> FaultPlace | None:
        """The typed form of `fault`."""
        return FaultPlace.parse(self.fault) if self.fault else None

    def has_fault_in(self, *kinds: Component) -> bool:
        """Returns True if the failed component is of one of these kinds."""
        return FaultPlace.parse(self.fault).kind in kinds

    def with_fault(self, place: FaultPlace | None) -> Self:
        """Returns the row as a symptom of another component."""
        return structs.replace(self, fault=str(place or ""))

    @property
    def is_fault(self) -> bool:
        """True if a report with this finding is not healthy."""
        return self.severity is not None and self.severity.is_fault

    @property
    def advice(self) -> str:
        """The remedy in whole sentences."""
        return sentence(self.remedy)

    def with_steps(self, steps: Remedy) -> Self:
        """Returns the row with another remedy."""
        return structs.replace(self, steps=steps, remedy=remedy_text(steps))


def declared_in(namespace: Mapping[str, object]) -> tuple[Cause, ...]:
    """Returns the causes among the globals of a module, in the order of their declarations."""
    return tuple(value for value in namespace.values() if isinstance(value, Cause))


def sentence(clause: str) -> str:
    """Returns a reason or a remedy with a capital letter and a full stop. An empty one stays empty."""
    if not clause:
        return ""
    return clause[0].upper() + clause[1:] + ("" if clause.endswith((".", "?")) else ".")
