"""Tells why the servers did not accept a change: because of ACLs, for another reason, or not yet."""

from proconsul.domain import errors
from proconsul.util.errors import ProconsulError, RemoteError

_TRANSIENT = (
    errors.NoLeaderError,
    errors.NoServersError,
    errors.RateExceededError,
    errors.OutcomeUnknownError,
)


def is_refusal(error: Exception) -> bool:
    """True if a server answered and refused this very request."""
    answered = isinstance(error, errors.DomainError | RemoteError)
    return answered and not isinstance(error, _TRANSIENT)


def missing_permission(error: ProconsulError, token: str, whose: str, permission: str) -> str:
    """Says for the log what is missing: any token, a token that exists, or a permission."""
    if not token:
        return f"no token: {whose} or acl.tokens.default needs {permission}"
    if isinstance(error, errors.AclNotFoundError):
        return f"{whose} does not exist, not yet or not any more"
    if isinstance(error, errors.UncheckedTokenError):
        return f"{whose} cannot be checked until the primary's servers are reachable"
    if isinstance(error, errors.MeshWriteDeniedError):
        return f"{whose} lacks mesh:write {error.detail}"
    return f"{whose} lacks {permission}"
