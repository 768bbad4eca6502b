"""The list of machines as operators see it, and the messages of `machines revoke`."""

from collections import defaultdict
from collections.abc import Sequence

from msgspec import field

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.arrival import ArrivalReport
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import REPLACED, RETIRED, ListedMachine, Revoked
from proconsul.domain.federation.removal import Exposure
from proconsul.domain.options import WriteRequest
from proconsul.wire.gotime import format_time

ACTIVE = "active"
REVOKED = "revoked"
REMOVED = "removed"
KEY_CHARS = 16
"""How much of a key's ID is shown."""

CONNECTED = "connected"
UNREACHABLE = "unreachable"
LEFT = "left"
NOT_SEEN = "not-seen"
NOT_CHECKED = "not-checked"
DATACENTER_OFFLINE = "datacenter-offline"
DATACENTER_UNREACHABLE = "datacenter-unreachable"

RESTART_TAG = "restart"
"""The gossip tag of an agent that needs a restart. It has the reasons, separated by commas."""
NEW_RELEASE = "release"
NEW_SETTINGS = "settings"
NEW_ENVOY = "envoy"
RESTART_REASONS = NEW_RELEASE, NEW_SETTINGS, NEW_ENVOY


class MachineContact(GoStruct, frozen=True):
    """What gossip says of a machine. docs/how-to/machines.md explains each `status`."""

    status: str
    address: str = ""
    version: str = ""
    last_seen: str = ""
    """When the machine, or its unreachable datacenter, went away: in RFC 3339, or empty."""
    restart: tuple[str, ...] | None = None
    """The `RESTART_REASONS` that apply. None unless it is connected, and its release reports them."""
    python: str = ""
    openssl: str = field(name="OpenSSL", default="")
    """The agent's TLS library. Both versions are empty unless its release reports them."""


class MachineContacts(GoStruct, frozen=True):
    """The contacts of one datacenter."""

    by_node: dict[str, MachineContact] = field(default_factory=dict)


class MachineSummary(GoStruct, frozen=True):
    """One enrolment. Times are in RFC 3339, or empty."""

    datacenter: str
    node: str
    roles: tuple[str, ...]
    keys: tuple[str, ...]
    """Only a machine that has run an older build has several."""
    invitation: str
    enrolled: str
    state: str
    revoked: str = field(name="Ended")
    """When it was revoked or replaced."""
    services: tuple[str, ...] = ()
    """The granted names."""
    contact: MachineContact | None = None
    """Only an active machine has one, and only on request."""


class MachineList(GoStruct, frozen=True):
    machines: tuple[MachineSummary, ...] = ()
    managed: bool = False
    """False without the managed CA. Nothing is listed then."""
    branch_services: dict[str, list[str]] = field(default_factory=dict)
    """The names that were granted to each branch as a whole."""
    branches: tuple[str, ...] = ()


class RevokeRequest(WriteRequest, frozen=True):
    """Revokes `node` of the datacenter `target`. The leader of `datacenter` commits that."""

    datacenter: str = ""
    target: str = ""
    node: str = ""
    key: str = ""
    """The beginning of a key's ID, which selects one of the machines that have had the name."""
    force: bool = False
    keep_invitation: bool = False
    dry_run: bool = False
    keep_connections: bool = False


class RevocationReport(GoStruct, frozen=True):
    """What was done, or would be done. If there is a `refusal`, nothing was changed."""

    refusal: str = ""
    machine: MachineSummary | None = None
    closed_invitation: str = ""
    confirmed: tuple[str, ...] = ()
    unconfirmed: dict[str, str] = field(default_factory=dict)
    """The reason for each of the other datacenters."""
    exposures: tuple[Exposure, ...] = ()
    connections: str = ""
    """A sentence that says which open connections of the mesh are closed."""
    offline: tuple[str, ...] = ()
    """The often offline datacenters that have not confirmed. The machine's own is in `unconfirmed`."""
    arrival: ArrivalReport | None = None
    """Which datacenters have the change. None for a dry run."""


def enrolments(record: Membership) -> list[list[ListedMachine]]:
    """Returns the rows of each enrolment, sorted by name. The present holder of a name comes last."""
    groups = defaultdict[object, list[ListedMachine]](list)
    for machine in sorted(record.machines.values()):
        groups[machine.place, machine.enrolment_id, machine.is_server].append(machine)
    return sorted(
        groups.values(),
        key=lambda machines: (
            machines[0].datacenter,
            machines[0].node,
            any(map(record.is_active, machines)),
            machines[0].enrolled_s,
        ),
    )


def summarize_all(record: Membership) -> tuple[MachineSummary, ...]:
    """Describes all enrolments, with their service names."""
    granted = {name: record.granted(name) for name in ("", *record.roles.branches)}
    summaries = []
    for machines in enrolments(record):
        names = granted.get(machines[0].datacenter, granted[""])
        summaries.append(summarize(record, machines, names.get(machines[0].enrolment_id, ())))
    return tuple(summaries)


def summarize(
    record: Membership, machines: list[ListedMachine], services: Sequence[str] = ()
) -> MachineSummary:
    """Describes one result of `enrolments`."""
    valid = list(filter(record.is_active, machines))
    machine = (valid or machines)[0]
    key_revocation = record.revocation(Revoked.KEY, machine.key_id, machine.datacenter)
    revocation = key_revocation or record.revocation(
        Revoked.MACHINE, machine.enrolment_id, machine.datacenter
    )
    inactive_state = REVOKED if key_revocation else REPLACED if revocation else REMOVED
    if revocation and revocation.reason == RETIRED:
        inactive_state = RETIRED
    return MachineSummary(
        datacenter=machine.datacenter,
        node=machine.node,
        roles=machine.roles,
        keys=tuple(other.key_id for other in valid or machines),
        invitation=machine.invitation,
        enrolled=format_seconds(machine.enrolled_s),
        state=ACTIVE if valid else inactive_state,
        revoked=format_seconds(revocation.at_s if revocation else 0),
        services=tuple(services),
    )


def format_seconds(unix_s: int) -> str:
    """Returns the time in RFC 3339, or "" for 0."""
    return format_time(unix_s * 10**9) if unix_s else ""
