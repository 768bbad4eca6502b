"""The requests, responses and records of `federation promote`. Consul has none of them.

See docs/design/membership-record.md.
"""

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.options import QueryOptions
from proconsul.domain.system_metadata import Record

MANUAL_PROCEDURE = (
    "edit primary_datacenter and restart the agents "
    "(docs/how-to/runbooks/lost-primary.md#change-the-primary-by-hand)"
)
HANDOVER_S = 30.0
"""A planned promotion is given up after this time, and the primary accepts writes again."""


class RolesRequest(GoStruct, frozen=True):
    """With a server's name, the receiver first fetches the roles from that server."""

    source_datacenter: str = ""
    source_node: str = ""


class RolesResponse(GoStruct, frozen=True):
    """What one server knows. The last two fields are the fingerprint of its federation."""

    primary: str
    roles: Roles
    cluster_id: str = ""
    acls_created_ns: int = 0


class PromoteRequest(QueryOptions, frozen=True):
    """`target` is to become the primary. `datacenter` is the one that responds."""

    datacenter: str = ""
    target: str = ""
    force: bool = False
    dry_run: bool = False
    primary: str = ""
    """In `Federation.CatchUp`: the datacenter that the target must have copied."""


class ServerFacts(GoStruct, frozen=True):
    """What a promotion needs to know about one server."""

    primary: str = ""
    acls: bool = False
    connect: bool = False
    token_replication: bool = False
    token_problem: str = ""
    """Why its replication token would not work in the target."""
    consul_agents: tuple[str, ...] = ()
    replicated: tuple[tuple[str, int], ...] = ()
    """On a secondary's leader: the primary's index up to which each kind was copied, where it is known."""
    replication_problem: str = ""
    can_store: bool = True
    """False if its Raft has a server that may run Consul."""
    can_sign: bool = False
    """True if its datacenter has a key of the agents' CA."""
    is_token_untested: bool = False
    """True if `token_problem` is a failure to reach the target, and not a denial."""
    shared_prefixes: tuple[str, ...] = ()
    """The prefixes of shared keys of which its datacenter has a complete copy."""
    replication_token_hash: str = ""
    sends_alerts: bool = False
    """True if it has the settings for alerts."""


class PromotionPlan(GoStruct, frozen=True):
    """What a promotion would do. With refusals, or if `epoch` is 0, nothing is done."""

    primary: str = ""
    target: str = ""
    epoch: int = 0
    """The new epoch; 0 if the target is the primary already."""
    refusals: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    may_be_missing: tuple[str, ...] = ()


class Handover(GoStruct, frozen=True):
    """A planned promotion, in the primary that gives up its role. With an `error`, it was given up."""

    target: str = ""
    epoch: int = 0
    deadline_ns: int = 0
    error: str = ""


class PrimaryStatus(GoStruct, frozen=True):
    """The primary as one datacenter sees it."""

    primary: str = ""
    epoch: int = 0
    handover: Handover | None = None
    conflicts: int = 0
    configured: str = ""
    """The responding server's `primary_datacenter`."""


class ConflictSummary(GoStruct, frozen=True):
    """A row in which this datacenter differed from a primary that was promoted by force."""

    epoch: int = 0
    kind: str = ""
    name: str = ""
    difference: str = ""
    """`only-here`, `different` or `missing-here`. A shared key is only ever `missing-here`."""
    superseded: bool = False
    """True if the indexes say that the new primary had this version, and has changed or deleted it."""


class Conflict(ConflictSummary, frozen=True):
    row: str = ""
    """This datacenter's version as the JSON of the HTTP API, with secrets. Empty if it was missing."""


HANDOVER = Record("handover", Handover)
CONFLICTS = Record("conflicts", list[Conflict])
RECONCILED = Record("reconciled", Promotion)
"""The last promotion for which this datacenter has saved its conflicts, or had none."""
