"""Decides what a failed call says about its write: it was not carried out, or the outcome is unknown.

Follows `canRetry` in agent/consul/rpc.go, and repeats more where that is safe: a server that is not the
leader, or is transferring leadership, has not written to its log. A write with an unknown outcome is
never sent again, and its error says so.
"""

from __future__ import annotations

from proconsul.domain import errors
from proconsul.raft.core.types import LeadershipLost, NotLeader, TransferInProgress
from proconsul.raft.errors import ApplyTimeout, Halted
from proconsul.rpc.dialer import HopError
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError, RemoteError

_UNTOUCHED = (str(NotLeader()), str(TransferInProgress()), errors.RETRY_ELSEWHERE)
_UNDECIDED = (
    str(LeadershipLost()),
    str(ApplyTimeout("apply")),
    "raft is already shutdown",
)
"""Error texts as they arrive through an RPC, from our servers and from Consul's."""
_LOST = ("EOF", "stream closed", "stream reset", "session shutdown", "connection reset", "timeout")
"""Parts of the error of a Consul server that forwarded the call and then lost the connection."""
_EOF, _ENDED = ": EOF", ("stream closed", "session shutdown")
"""Errors of a server that forwarded a read and then lost the connection (`lib.IsErrEOF`)."""
_CALLING = "rpc error making call: "
_DIALLING = "rpc error getting client: "
"""Begins the error of a Consul server that could not connect to the server it wanted to forward to."""


def not_done(error: BaseException) -> bool:
    """Returns True if the call was certainly not carried out, so that another server may be tried."""
    if errors.is_no_leader(error) or isinstance(error, HopError | NotLeader | TransferInProgress):
        return True
    if isinstance(error, RemoteError):
        text = str(error).removeprefix(_CALLING)
        return text in _UNTOUCHED or text.startswith(_DIALLING)
    return bool(getattr(error, "safe_to_retry", False))


def may_repeat(method: Method, error: BaseException) -> bool:
    """Returns True if repeating the call cannot execute a write twice."""
    if not_done(error):
        return True
    if not method.is_read:
        return False
    if isinstance(error, RemoteError):
        text = str(error)
        return text.endswith(_EOF) or any(ended in text for ended in _ENDED)
    return _undecided(error)


def error_for_caller(method: Method, error: ProconsulError | TimeoutError) -> ProconsulError:
    """Returns the error for the caller. For a write that may have happened, it says so."""
    if isinstance(error, ProconsulError):
        failure = error
    else:
        text = f"RPC deadline exceeded: {error}" if str(error) else "RPC deadline exceeded"
        failure = ProconsulError(text)
    if method.is_read or not _undecided(error) or errors.is_outcome_unknown(error):
        return failure
    return errors.OutcomeUnknownError(str(failure))


def _undecided(error: BaseException) -> bool:
    if isinstance(error, RemoteError):
        text = str(error)
        lost = text.startswith(_CALLING) and any(part in text for part in _LOST)
        return lost or any(part in text for part in _UNDECIDED)
    if isinstance(error, TimeoutError | LeadershipLost | ApplyTimeout | Halted):
        return True
    return not getattr(error, "safe_to_retry", True)
