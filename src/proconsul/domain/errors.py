"""Errors that cross Consul's RPC as text. Clients compare these texts, so they must never change."""

from __future__ import annotations

from proconsul.util.defaults import TOKEN_ANONYMOUS_ID
from proconsul.util.errors import ProconsulError
from proconsul.util.goquote import go_quote

NO_LEADER = "No cluster leader"
DEPOSED = f"{NO_LEADER}: this server has just lost its leadership, send the write again"
"""Consul's agents repeat a write if its error contains `NO_LEADER`."""
NO_PATH_TO_DATACENTER = "No path to datacenter"
DC_NOT_AVAILABLE = "Remote DC has no server currently reachable"
NO_SERVERS = "No known Consul servers"
OUTCOME_UNKNOWN = "the write may or may not have taken effect"
NOT_READY_FOR_CONSISTENT_READS = "Not ready to serve consistent reads"
RATE_LIMITED = "Rate limit reached, try again later"
RPC_RATE_EXCEEDED = "RPC rate limit exceeded"
RETRY_ELSEWHERE = "rate limit exceeded, try again later or against a different server"
RETRY_LATER = (
    "rate limit exceeded for operation that can only be performed by the leader, try again later"
)
QUERY_NOT_FOUND = "Query not found"
PERMISSION_DENIED = "Permission denied"
ACL_NOT_FOUND = "ACL not found"
NOT_BOOTSTRAPPED = (
    "ACL system must be bootstrapped before making any requests that require authorization"
)
CONNECT_DISABLED = "Connect must be enabled in order to use this endpoint"
ACL_DISABLED = "ACL support disabled"
ACL_ROOT_DENIED = "Cannot resolve root ACL"


class DomainError(ProconsulError):
    """An expected error, not a fault. Its text is sent to the client unchanged."""


class NoLeaderError(DomainError):
    def __init__(self) -> None:
        super().__init__(NO_LEADER)


class DeposedError(DomainError):
    def __init__(self) -> None:
        super().__init__(DEPOSED)


class OutcomeUnknownError(DomainError):
    """A write failed, and it is unknown whether it happened. Check before you repeat it."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"{cause}; {OUTCOME_UNKNOWN}")


class NoPathToDatacenterError(DomainError):
    """This server does not know the datacenter. `detail` names it and the hop that failed."""

    def __init__(self, detail: str = "") -> None:
        super().__init__(f"{NO_PATH_TO_DATACENTER}: {detail}" if detail else NO_PATH_TO_DATACENTER)


class DatacenterNotAvailableError(DomainError):
    def __init__(self) -> None:
        super().__init__(DC_NOT_AVAILABLE)


class NoServersError(DomainError):
    def __init__(self) -> None:
        super().__init__(NO_SERVERS)


class NotReadyForConsistentReadsError(DomainError):
    def __init__(self) -> None:
        super().__init__(NOT_READY_FOR_CONSISTENT_READS)


class RateExceededError(DomainError):
    def __init__(self) -> None:
        super().__init__(RPC_RATE_EXCEEDED)


class RetryElsewhereError(DomainError):
    """A server got more requests than `limits.request_limits` allows."""

    def __init__(self) -> None:
        super().__init__(RETRY_ELSEWHERE)


class RetryLaterError(DomainError):
    """The leader got more writes than allowed, which no other server can do."""

    def __init__(self) -> None:
        super().__init__(RETRY_LATER)


class PermissionDeniedError(DomainError):
    def __init__(self, cause: str = "") -> None:
        super().__init__(f"{PERMISSION_DENIED}: {cause}" if cause else PERMISSION_DENIED)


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


class AclNotFoundError(DomainError):
    def __init__(self, cause: str = "") -> None:
        super().__init__(f"{cause}: {ACL_NOT_FOUND}" if cause else ACL_NOT_FOUND)


def is_no_leader(error: BaseException) -> bool:
    """Returns True for this error, also after an RPC, when only its text is left."""
    return NO_LEADER in str(error)


def is_outcome_unknown(error: BaseException) -> bool:
    """Returns True for this error, also after an RPC, when only its text is left."""
    return OUTCOME_UNKNOWN in str(error)


def is_no_path_to_datacenter(error: BaseException) -> bool:
    """Returns True for this error, also after an RPC, when only its text is left."""
    return NO_PATH_TO_DATACENTER in str(error)


def is_rate_exceeded(error: BaseException) -> bool:
    """Returns True for this error, also after an RPC, when only its text is left."""
    return RPC_RATE_EXCEEDED in str(error)


def is_permission_denied(error: BaseException) -> bool:
    """Returns True for this error, also after an RPC, when only its text is left."""
    return PERMISSION_DENIED in str(error)
