"""Decides whether one server may go on without the others, for `operator raft recover`.

When a majority of the servers is lost, an operator makes one survivor the only voter. Its log then supersedes
all others, so writes that only another server has are lost. The server therefore asks the others for reports
first, and refuses a recovery that is needless or loses more than it must. `check_recovery` has the rules.

The command and the server exchange files in the data directory, because no token can be checked without a
leader. Write access to that directory is the permission, as it is for `peers.json`.

See docs/design/consensus.md.
"""

from collections.abc import Sequence

from msgspec import Struct

from proconsul.domain.errors import DomainError
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import INTACT, ListedServer, StandingReport

REQUEST_FILE = "recovery-request.json"
RESPONSE_FILE = "recovery-response.json"
"""Both files exist only while the command talks to the server."""
COMMAND = ("proconsul", "operator", "raft", "recover")
NO_STATE = (
    "this server has no state to recover from. Run the command on a server that has some, or follow"
    " docs/how-to/runbooks/lost-datacenter.md"
)


class RecoveryRequest(Struct, frozen=True):
    """The content of `REQUEST_FILE`, with the command's flags."""

    expires_s: float
    """A Unix time. A request that a killed command has left behind must not be obeyed later."""
    is_forced: bool = False
    is_dry_run: bool = False


class RecoveryResponse(Struct, frozen=True):
    """Without a refusal, and except in a dry run, the server has written `peers.json` and stops."""

    own: StandingReport
    others: tuple[StandingReport, ...] = ()
    silent: tuple[str, ...] = ()
    """The names or addresses of the voters that did not respond."""
    refusal: str | None = None


def silent_voters(own: StandingReport, others: Sequence[StandingReport]) -> list[ListedServer]:
    """Returns the voters of this server's configuration from which there is no report."""
    responding = {row.place_in(own.servers) for row in (own, *others)}
    return [row for row in own.servers if row.is_voter and row not in responding]


def check_recovery(
    own: StandingReport, others: Sequence[StandingReport], *, is_forced: bool
) -> None:
    """Raises `DomainError` if the server with the report `own` must not recover its datacenter.

    `others` are the reports of the servers that have responded. Those of another cluster are ignored. The
    first matching row decides, and the recovery may go on if none matches:

        refused if                                                       `is_forced` overrides it
        this server has no log                                           no
        the same command is running on another server                    no
        this server or another one knows a leader                        yes
        this server is quarantined, since its state differs              yes
        another server is of a later generation, or has a later log      yes
        more than half of the voters respond with intact disks           yes

    A log is later if its last term is higher, or else its last index. Equal logs are no obstacle. Logs are
    compared, and voters are counted, only among the servers of our generation that are not quarantined. This
    server counts as responding. For example, one survivor of three may recover, but two intact ones of three
    can elect a leader.
    """
    if not own.last_index:
        raise DomainError(NO_STATE)
    lineage = own.lineage or Lineage()
    related = [row for row in (own, *others) if not lineage.is_unrelated(row.lineage or lineage)]
    if rival := next((row for row in related if row.is_recovering and row is not own), None):
        raise DomainError(
            f"the same command is running on {rival.name}. Agree on one server, and repeat the command"
            " there if the datacenter gets no leader"
        )
    if is_forced:
        return
    if leader := next((row.leader for row in related if row.leader), ""):
        raise DomainError(
            f"the datacenter has a leader at {leader}, so it needs no recovery. To replace its state with"
            " that of this server, add -force"
        )
    if own.is_quarantined:
        raise DomainError(
            "the state of this server differs from that of the others. Run the command on one of them, or"
            " add -force"
        )
    peers = [row for row in related if row.shares_history(own) and not row.is_quarantined]
    later = (row for row in related if row.lineage and row.lineage.supersedes(lineage))
    best = next(later, None) or max(peers, key=lambda row: row.position)
    if best is not own:
        raise DomainError(
            f"{best.name} has later writes. Run the command there, or add -force to give them up"
        )
    voters = {row for row in own.servers if row.is_voter}
    intact = {row.place_in(own.servers) for row in peers if row.disk == INTACT}
    if 2 * len(intact & voters) > len(voters):
        raise DomainError(
            "a majority of the voters responds and has its state, so it can elect a leader. If it does not"
            " within a minute, read their logs, or add -force"
        )
