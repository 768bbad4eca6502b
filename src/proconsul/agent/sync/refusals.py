"""Tells why the servers did not accept a change: because of ACLs, for another reason, or not yet."""

from __future__ import annotations

from proconsul.domain import errors
from proconsul.util.errors import ProconsulError, RemoteError


def is_blocked(error: ProconsulError) -> bool:
    """True if ACLs deny access, including for an unknown token."""
    return errors.is_permission_denied(error) or errors.ACL_NOT_FOUND in str(error)


def is_refusal(error: Exception) -> bool:
    """True if a server answered and refused this very request."""
    passing = (
        errors.is_no_leader(error)
        or errors.is_rate_exceeded(error)
        or errors.is_outcome_unknown(error)
    )
    answered = isinstance(error, errors.DomainError | RemoteError)
    return answered and not passing and not isinstance(error, errors.NoServersError)


def missing_permission(error: ProconsulError, token: str, whose: str, permission: str) -> str:
    """Says for the log what is missing: any token, a token that exists, or a permission."""
    if not token:
        return f"no token: {whose} or acl.tokens.default needs {permission}"
    if errors.ACL_NOT_FOUND in str(error):
        return f"{whose} does not exist, not yet or not any more"
    if "mesh:write" in str(error):
        return f"{whose} lacks mesh:write{str(error).partition('mesh:write')[2]}"
    return f"{whose} lacks {permission}"
