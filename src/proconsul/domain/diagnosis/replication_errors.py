"""Finds the cause of a failed replication from the text of its error."""

from collections.abc import Sequence
from copy import replace

from proconsul.domain.diagnosis.causes import replication
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.error_decoder import UnsupportedRowsError, is_error
from proconsul.domain.errors import AclNotFoundError, ForeignPrimaryError, PermissionDeniedError


def token_hint(reason: str) -> str:
    """Returns an addition to a logged error of the primary that names the token to correct."""
    if is_error(reason, AclNotFoundError):
        return " (the primary does not know acl.tokens.replication)"
    if is_error(reason, PermissionDeniedError):
        return " (acl.tokens.replication is not set, or lacks a permission in the primary)"
    return ""


def diagnose_replication(reason: str, datacenter: str = "this datacenter") -> Finding:
    """Returns the finding for an error of replication in `datacenter`."""
    if is_error(reason, ForeignPrimaryError):
        cause = replication.FOREIGN_PRIMARY
    elif is_error(reason, UnsupportedRowsError):
        cause = replication.UNSUPPORTED_ROWS
    else:
        cause = replication.TOKEN if token_hint(reason) else replication.FAILS
    return cause.found(reason, datacenter=datacenter)


def out_of_sync(kinds: Sequence[str], datacenter: str, error: str) -> Finding:
    """Returns the finding for the kinds of data whose replication fails with this error."""
    reason = f"the copy of {', '.join(kinds)} in {datacenter} is not in sync: {error}"
    return replace(diagnose_replication(error, datacenter), reason=reason, datacenter=datacenter)
