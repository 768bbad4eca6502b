"""Decides what a failed call says about its write: it was not carried out, or the outcome is unknown.

Follows `canRetry` in agent/consul/rpc.go, and repeats more where that is safe: a server that is not the
leader, or is transferring leadership, has not written to its log. A write with an unknown outcome is
never sent again, and its error says so.
"""

from proconsul.domain import errors
from proconsul.domain.error_decoder import ConnectionEndedError, NotExecutedError, UndecidedError
from proconsul.raft.core.types import LeadershipLost, NotLeader, TransferInProgress
from proconsul.raft.errors import ApplyTimeout, Halted
from proconsul.rpc.dialer import HopError
from proconsul.rpc.table import Method
from proconsul.util.errors import ProconsulError, RemoteError

_NOT_DONE = (errors.NoLeaderError, NotExecutedError, HopError, NotLeader, TransferInProgress)


def not_done(error: BaseException) -> bool:
    """Returns True if the call was certainly not carried out, so that another server may be tried."""
    return isinstance(error, _NOT_DONE) or getattr(error, "safe_to_retry", False)


def may_repeat(method: Method, error: BaseException) -> bool:
    """Returns True if repeating the call cannot execute a write twice."""
    if not_done(error):
        return True
    if not method.is_read:
        return False
    if isinstance(error, RemoteError):
        return isinstance(error, ConnectionEndedError)
    return _undecided(error)


def error_for_caller(method: Method, error: ProconsulError | TimeoutError) -> ProconsulError:
    """Returns the error for the caller. For a write that may have happened, it says so."""
    if isinstance(error, ProconsulError):
        failure = error
    else:
        text = f"RPC deadline exceeded: {error}" if str(error) else "RPC deadline exceeded"
        failure = ProconsulError(text)
    if method.is_read or not _undecided(error) or isinstance(error, errors.OutcomeUnknownError):
        return failure
    return errors.OutcomeUnknownError(str(failure))


def _undecided(error: BaseException) -> bool:
    if isinstance(error, RemoteError):
        return isinstance(error, UndecidedError)
    if isinstance(error, TimeoutError | LeadershipLost | ApplyTimeout | Halted):
        return True
    return not getattr(error, "safe_to_retry", True)
