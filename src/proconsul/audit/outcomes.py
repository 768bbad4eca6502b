"""Classifies how a request ended. Errors may quote secrets, so only fixed phrases are taken from them."""

from __future__ import annotations

from typing import Any, NamedTuple

from proconsul.domain import errors
from proconsul.domain.acl.types import ID_ACCESSOR
from proconsul.domain.enrolment.machines import REFUSED
from proconsul.rpc import methods as m
from proconsul.rpc.table import Method
from proconsul.runtime.clients import BUSY
from proconsul.runtime.scheduler import OVER_BUDGET
from proconsul.util.errors import ProconsulError


class Outcome(NamedTuple):
    """`name` is success, denied, failure, or unknown if a write may have taken effect."""

    name: str
    error: str = ""

    @property
    def is_denial(self) -> bool:
        return self.name == "denied"


SUCCESS, FAILURE, UNKNOWN = Outcome("success"), Outcome("failure"), Outcome("unknown")
DENIED = Outcome("denied", errors.PERMISSION_DENIED)
UNKNOWN_TOKEN = Outcome("denied", errors.ACL_NOT_FOUND)
NOT_APPLIED = Outcome("failure", "a condition was not met")
_BY_PHRASE = (
    DENIED,
    UNKNOWN_TOKEN,
    Outcome("denied", errors.ACL_ROOT_DENIED),
    Outcome("denied", REFUSED.rstrip(": ")),
    Outcome("denied", "ACL bootstrap no longer allowed"),
    Outcome("unknown", errors.OUTCOME_UNKNOWN),
    Outcome("unknown", OVER_BUDGET),
    Outcome("unknown", "the transaction is done"),
    Outcome("unknown", "Raft error when restoring snapshot"),
    Outcome("unknown", "timed out waiting for re-run of leader actions"),
    Outcome("unknown", "leadership lost"),
    Outcome("failure", errors.NO_LEADER),
    Outcome("failure", errors.NO_SERVERS),
    Outcome("failure", errors.NO_PATH_TO_DATACENTER),
    Outcome("failure", errors.DC_NOT_AVAILABLE),
    Outcome("failure", "rate limit exceeded"),
    Outcome("failure", BUSY),
)


def of_message(message: str, default: Outcome = FAILURE) -> Outcome:
    """Returns the outcome for the message of an error, which may have crossed RPC or HTTP."""
    return next((outcome for outcome in _BY_PHRASE if outcome.error in message), default)


def of_error(error: BaseException) -> Outcome:
    """Returns the outcome for an exception. A cancelled write may still be committed."""
    return of_message(str(error)) if isinstance(error, ProconsulError) else UNKNOWN


def of_response(method: Method, request: Any, response: Any) -> Outcome:
    """Returns the outcome of an RPC that raised no error."""
    match method:
        case m.TXN_APPLY | m.TXN_READ if response.errors:
            is_denied = any(DENIED.error in error.what for error in response.errors)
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
        case m.CONFIG_ENTRY_DELETE if request.op == "delete-cas":
            is_applied = response.deleted
        case m.OPERATOR_AUTOPILOT_SET_CONFIGURATION if request.cas:
            is_applied = response
        case m.FEDERATION_PROMOTE:
            is_applied = not response.refusals
        case m.FEDERATION_REMOVE:
            is_applied = not response.refusal
        case _:
            is_applied = True
    return SUCCESS if is_applied else NOT_APPLIED
