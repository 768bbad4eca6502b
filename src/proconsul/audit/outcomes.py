"""Classifies how a request ended. Errors may quote secrets, so only fixed phrases are taken from them."""

from typing import Any, NamedTuple

from proconsul.domain import errors
from proconsul.domain.acl.types import ID_ACCESSOR
from proconsul.domain.error_decoder import LeadershipLostError, TransactionDoneError, remote_error
from proconsul.rpc import methods as m
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError


class Outcome(NamedTuple):
    """`name` is success, denied, failure, or unknown if a write may have taken effect."""

    name: str
    error: str = ""

    @property
    def is_denial(self) -> bool:
        return self.name == "denied"


SUCCESS = Outcome("success")
FAILURE = Outcome("failure")
UNKNOWN = Outcome("unknown")
DENIED = Outcome("denied", errors.PermissionDeniedError.MESSAGE)
UNKNOWN_TOKEN = Outcome("denied", errors.AclNotFoundError.MESSAGE)
NOT_APPLIED = Outcome("failure", "a condition was not met")
_DENIALS = (errors.RootDeniedError, errors.EnrolmentRefusedError, errors.BootstrapClosedError)
_UNDECIDED = (errors.OverBudgetError, errors.RestoreError, errors.LeaderActionsError)
_OUTAGES = (
    errors.NoLeaderError,
    errors.NoServersError,
    errors.NoPathToDatacenterError,
    errors.DatacenterNotAvailableError,
    errors.OverloadedError,
)
_LIMITS = (errors.RateExceededError, errors.RetryElsewhereError, errors.RetryLaterError)
_BY_CLASS: dict[type[ProconsulError], Outcome] = {
    errors.PermissionDeniedError: DENIED,
    errors.AclNotFoundError: UNKNOWN_TOKEN,
    **{kind: Outcome("denied", kind.MESSAGE) for kind in _DENIALS},
    errors.OutcomeUnknownError: Outcome("unknown", errors.OutcomeUnknownError.SUFFIX),
    **{kind: Outcome("unknown", kind.MESSAGE) for kind in _UNDECIDED},
    TransactionDoneError: Outcome("unknown", "the transaction is done"),
    LeadershipLostError: Outcome("unknown", "leadership lost"),
    **{kind: Outcome("failure", kind.MESSAGE) for kind in _OUTAGES},
    **dict.fromkeys(_LIMITS, Outcome("failure", "rate limit exceeded")),
}


def of_message(message: str, default: Outcome = FAILURE) -> Outcome:
    """Returns the outcome for the message of an error, which may have crossed RPC or HTTP."""
    error = remote_error(message)
    return next((found for kind, found in _BY_CLASS.items() if isinstance(error, kind)), default)


def of_error(error: BaseException) -> Outcome:
    """Returns the outcome for an exception. A cancelled write may still be committed."""
    return of_message(str(error)) if isinstance(error, ProconsulError) else UNKNOWN


def of_response(method: Method, request: Any, response: Any) -> Outcome:
    """Returns the outcome of an RPC that raised no error."""
    match method:
        case m.TXN_APPLY | m.TXN_READ if response.errors:
            is_denied = any(of_message(error.what) is DENIED for error in response.errors)
            return DENIED if is_denied else NOT_APPLIED
        case m.ACL_TOKEN_READ if response.token is None and request.token_id_type != ID_ACCESSOR:
            return UNKNOWN_TOKEN
        case m.ACL_GET if not response.acls:
            return UNKNOWN_TOKEN
        case m.INTERNAL_KEYRING_OPERATION if any(pool.error for pool in response.responses or ()):
            return UNKNOWN
        case m.KVS_APPLY if request.op.endswith(("cas", "lock")):
            is_applied = response
        case m.CONFIG_ENTRY_APPLY if request.op == "upsert-cas":
            is_applied = response
        case m.CONFIG_ENTRY_TRANSACT:
            is_applied = response
        case m.CONFIG_ENTRY_DELETE if request.op == "delete-cas":
            is_applied = response.deleted
        case m.OPERATOR_AUTOPILOT_SET_CONFIGURATION if request.cas:
            is_applied = response
        case m.FEDERATION_PROMOTE:
            is_applied = not response.refusals
        case m.FEDERATION_REMOVE | m.FEDERATION_RELAYS | m.FEDERATION_CONFINE:
            is_applied = not response.refusal
        case _:
            is_applied = True
    return SUCCESS if is_applied else NOT_APPLIED
