"""The errors that callers tell apart, and their messages.

RPC and HTTP carry only an error's message, from which `error_decoder` recovers the class. Consul's agents and
clients compare these messages too, so they must never change.
"""

from proconsul.util.defaults import TOKEN_ANONYMOUS_ID
from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_quote

NOT_BOOTSTRAPPED = (
    "ACL system must be bootstrapped before making any requests that require authorization"
)


class DomainError(ProconsulError):
    """An expected error, not a fault. Its text is sent to the client unchanged."""


class KnownError(ProconsulError):
    """An error with a fixed `MESSAGE`, which `SEPARATOR` and a detail may follow."""

    MESSAGE = ""
    SEPARATOR = ": "

    def __init__(self, detail: str | None = None) -> None:
        super().__init__(self.MESSAGE + ("" if detail is None else self.SEPARATOR + detail))

    @property
    def detail(self) -> str:
        """The text after the fixed message."""
        return str(self).partition(self.MESSAGE + self.SEPARATOR)[2]

    @property
    def is_bare(self) -> bool:
        """True if nothing was added to the fixed message, not even by a server that forwarded the call."""
        return str(self) == self.MESSAGE


class RefusalError(KnownError, DomainError):
    """An expected error with a fixed message."""


class NoLeaderError(RefusalError):
    MESSAGE = "No cluster leader"


class DeposedError(NoLeaderError):
    """Consul's agents repeat the write, since they take this for a `NoLeaderError`."""

    MESSAGE = "No cluster leader: this server has just lost its leadership, send the write again"


class LeaderlessBranchError(NoLeaderError):
    """A server of a branch knows no leader. The message is free, so only this process sees the class."""

    MESSAGE = ""
    SEPARATOR = ""


class DeposedInBranchError(LeaderlessBranchError):
    """Another server of the branch may accept the write."""


class OutcomeUnknownError(DomainError):
    """A write failed, and it is unknown whether it happened. Check before you repeat it."""

    SUFFIX = "the write may or may not have taken effect"

    def __init__(self, cause: str) -> None:
        super().__init__(f"{cause}; {self.SUFFIX}")


class NoPathToDatacenterError(RefusalError):
    """The server does not know the datacenter. The detail names it and the hop that failed."""

    MESSAGE = "No path to datacenter"


class DatacenterNotAvailableError(RefusalError):
    MESSAGE = "Remote DC has no server currently reachable"


class NoServersError(RefusalError):
    MESSAGE = "No known Consul servers"


class UnknownServerError(RefusalError):
    MESSAGE = "no such server is alive"
    SEPARATOR = ""


class NotReadyForConsistentReadsError(RefusalError):
    MESSAGE = "Not ready to serve consistent reads"


class UnknownMethodError(KnownError):
    """The server has no such endpoint. The message is that of Go's net/rpc."""

    MESSAGE = "rpc: can't find"
    SEPARATOR = " "


class IllFormedMethodError(UnknownMethodError):
    MESSAGE = "rpc: service/method request ill-formed"
    SEPARATOR = ": "


class RateExceededError(RefusalError):
    MESSAGE = "RPC rate limit exceeded"


class RetryElsewhereError(RefusalError):
    """A server got more requests than `limits.request_limits` allows."""

    MESSAGE = "rate limit exceeded, try again later or against a different server"


class RetryLaterError(RefusalError):
    """The leader got more writes than allowed, which no other server can do."""

    MESSAGE = "rate limit exceeded for operation that can only be performed by the leader, try again later"


class RateLimitedError(RefusalError):
    """The CA got too many requests. Agents then keep their present certificate for a while."""

    MESSAGE = "Rate limit reached, try again later"


class OverloadedError(KnownError):
    """A queue or a budget is full, in any agent on the route. In this agent, it is a `BusyError`."""

    MESSAGE = "the agent is busy with other requests, try again later"


class OverBudgetError(KnownError):
    """A computation took longer than its request may compute."""

    MESSAGE = "the request needs more computation than it may use, ask for less"
    SEPARATOR = " "


class AccessDeniedError(RefusalError):
    """The token is unknown or lacks a permission."""


class PermissionDeniedError(AccessDeniedError):
    MESSAGE = "Permission denied"


class MissingPermissionError(PermissionDeniedError):
    """A token lacks a permission such as `key:read`. `name` must not be hidden from the caller."""

    def __init__(self, permission: str, name: str = "") -> None:
        self._lack = f"lacks permission '{permission}'" + (f" on {go_quote(name)}" if name else "")
        super().__init__(f"token {self._lack}")

    def for_token(self, accessor: str) -> PermissionDeniedError:
        """Returns Consul's message, which names the token. `accessor` is empty if unknown.

        Tokens with equal rules share their authorizer and their queries, so the accessor is added last.
        """
        if accessor == TOKEN_ANONYMOUS_ID:
            return PermissionDeniedError(
                f"anonymous token {self._lack}. The anonymous token is used implicitly when a request "
                "does not specify a token."
            )
        token = f"token with AccessorID '{accessor}'" if accessor else "token"
        return PermissionDeniedError(f"{token} {self._lack}")

    def for_unchecked_token(self) -> PermissionDeniedError:
        """Returns the denial by `acl.down_policy`, which says nothing about the token's own rules."""
        return UncheckedTokenError(
            f"so it {self._lack}. Repeat the request when the servers of this datacenter and of the"
            " primary are reachable."
        )


class UncheckedTokenError(PermissionDeniedError):
    """No server could resolve the token, and `acl.down_policy` denies the request."""

    MESSAGE = "Permission denied: the token could not be checked"
    SEPARATOR = ", "


class MeshWriteDeniedError(PermissionDeniedError):
    """A registration needs `mesh:write`. The detail says for what."""

    MESSAGE = "Permission denied: Missing mesh:write"
    SEPARATOR = " "


class NoBindingError(PermissionDeniedError):
    """The credential of a login is valid, but it gets no permissions."""

    MESSAGE = "Permission denied: no binding rule"
    SEPARATOR = " "


class AclNotFoundError(AccessDeniedError):
    MESSAGE = "ACL not found"


class RootDeniedError(RefusalError):
    MESSAGE = "Cannot resolve root ACL"


class BootstrapClosedError(RefusalError):
    MESSAGE = "ACL bootstrap no longer allowed"
    SEPARATOR = " "


class EnrolmentRefusedError(RefusalError):
    """Repeating the request would not help."""

    MESSAGE = "enrolment refused"


class TrustRequiredError(RefusalError):
    """An invitation to a new datacenter does not say whether that is a branch or a full member."""

    MESSAGE = "a new datacenter needs -branch or -full"


class RowChangedError(RefusalError):
    """The index of a check-and-set is not that of the stored ACL object or intention."""

    MESSAGE = "nothing was written, because somebody else has changed it meanwhile"


class GrantRefusedError(RefusalError):
    """Service names cannot be granted to a machine, or withdrawn from it."""

    MESSAGE = "cannot change the service names"


class ReplacedError(RefusalError):
    """The caller is a machine whose name another one has taken."""

    MESSAGE = "another machine was enrolled under this name"


class DisabledError(RefusalError):
    """The datacenter has switched the feature off."""


class AclDisabledError(DisabledError):
    MESSAGE = "ACL support disabled"


class ConnectDisabledError(DisabledError):
    MESSAGE = "Connect must be enabled in order to use this endpoint"


class PeeringDisabledError(DisabledError):
    MESSAGE = "peering must be enabled to use this endpoint"


class PeeringTokenRefusedError(RefusalError):
    """The peer does not accept the secret in its token."""

    MESSAGE = "a new peering token must be generated"


class QueryNotFoundError(RefusalError):
    MESSAGE = "Query not found"


class IntentionNotFoundError(RefusalError):
    MESSAGE = "Intention not found"


class UnknownServiceError(RefusalError):
    MESSAGE = "Unknown service"
    SEPARATOR = " "


class UnknownCheckError(RefusalError):
    MESSAGE = "Unknown check"
    SEPARATOR = " "


class UnknownKindError(RefusalError):
    MESSAGE = "invalid config entry kind"


class IntentionOperationError(RefusalError):
    MESSAGE = "Invalid Intention operation"


class ProviderStateError(RefusalError):
    MESSAGE = "CA Provider State is read-only"


class RestoreError(RefusalError):
    """The snapshot may have been restored nevertheless."""

    MESSAGE = "Raft error when restoring snapshot"


class AccessChoiceError(RefusalError):
    """The operator has to choose whether the present ACLs, intentions and config entries stay."""

    MESSAGE = "nothing was restored, because the snapshot would give back access"


class ForeignSnapshotError(RefusalError):
    """The operator has to confirm that another cluster's or datacenter's state replaces the data here."""

    MESSAGE = "nothing was restored, because the snapshot is not of this datacenter"


class LeaderActionsError(RefusalError):
    """The snapshot is restored, but the leader routines have not started again."""

    MESSAGE = "timed out waiting for re-run of leader actions"


class ForeignPrimaryError(KnownError):
    """The primary is not the cluster from which this datacenter has its data."""

    MESSAGE = "another cluster answers as the primary datacenter"
    SEPARATOR = " "

    def __init__(self, datacenter: str, reason: str) -> None:
        super().__init__(f"{datacenter}: {reason}; this datacenter keeps its data")


class CannotReportError(DomainError):
    SUFFIX = "Consul does not make this report"

    def __init__(self, node: str, version: str) -> None:
        super().__init__(f"{node} runs Consul {version}, and {self.SUFFIX}")


class InvalidUuidError(DomainError):
    """An ID in the request is not a UUID."""


class CaNotReadyError(DomainError):
    """The leader has not set up the mesh's CA yet."""
