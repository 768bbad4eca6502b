"""Recovers the class of an error from its message. No other module searches the messages of agents.

As in Go, a message is a chain: each function that wraps an error puts its own text and ": " in front. The
class is that of the first link that begins with a known message. Consul searches the whole text instead, so
that a key named "No cluster leader" changes how it handles an error. Here, quoted text never counts, nor does
the detail of a known error. An unquoted value that is a link of an unknown error can still pass for a cause.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import cast

from proconsul.domain import errors
from proconsul.util.defaults import IS_A_GROUP
from proconsul.util.errors import ProconsulError, RemoteError

CHARS_MAX = 2048
"""How much of each end of a message is searched. The middle of a longer one is a value from the request."""


class NotExecutedError(ProconsulError):
    """The server refused the call before it began, or could not connect to the server to forward it to."""


class ConnectionEndedError(ProconsulError):
    """The server forwarded the call, and that connection was closed (`lib.IsErrEOF`)."""


class UndecidedError(ProconsulError):
    """The server does not know whether a write took effect, but its message does not say so."""


class LeadershipLostError(UndecidedError):
    """The leader was deposed while it committed a write."""


class NodeNotReadyError(ProconsulError):
    """The catalog lacks a node, or has a failing check of it, as it does while the node's agent restarts."""


class TransactionDoneError(ProconsulError):
    """A transaction was committed, but its results are too large for a response."""


class AclRowMissingError(ProconsulError):
    """The `AclNotFoundError` of today's Consul is about the requested row, and not the caller's token."""


class ProtocolConflictError(ProconsulError):
    """A config entry does not fit the protocol of a service."""


class UnsupportedRowsError(ProconsulError):
    """A secondary cannot store or apply some rows of the primary."""


class GossipEncryptionError(ProconsulError):
    """A join failed because the gossip keys differ, or because only one side has a key."""


class GossipKeyError(GossipEncryptionError):
    """One side of a join lacks the other's primary gossip key."""


class SilentMembersError(ProconsulError):
    """Some members of a gossip pool did not respond to a query about its keyring."""


class GroupNameError(ProconsulError):
    """A request names a group of datacenters where only a datacenter can stand."""


_CALLING = "rpc error making call: "
"""A server of Consul puts this before the error of a call that it has forwarded."""

CAUSES: tuple[type[errors.KnownError], ...] = (
    errors.DeposedError, errors.NoLeaderError, errors.NoServersError, errors.UnknownServerError,
    errors.NoPathToDatacenterError, errors.DatacenterNotAvailableError, errors.ReplacedError,
    errors.NotReadyForConsistentReadsError, errors.IllFormedMethodError, errors.UnknownMethodError,
    errors.RateExceededError, errors.RetryElsewhereError, errors.RetryLaterError,
    errors.RateLimitedError, errors.OverloadedError, errors.OverBudgetError,
    errors.MeshWriteDeniedError, errors.NoBindingError, errors.UncheckedTokenError,
    errors.PermissionDeniedError, errors.AclNotFoundError,
    errors.RootDeniedError, errors.BootstrapClosedError, errors.EnrolmentRefusedError,
    errors.AclDisabledError, errors.ConnectDisabledError,
    errors.PeeringDisabledError, errors.PeeringTokenRefusedError,
    errors.QueryNotFoundError, errors.IntentionNotFoundError, errors.IntentionOperationError,
    errors.UnknownServiceError, errors.UnknownCheckError, errors.UnknownKindError,
    errors.ProviderStateError, errors.RestoreError, errors.LeaderActionsError,
    errors.ForeignPrimaryError, errors.GrantRefusedError, errors.TrustRequiredError,
    errors.RowChangedError,
    errors.AccessChoiceError, errors.ForeignSnapshotError,
)  # fmt: skip
"""An error has at most one of these classes. Here and below, a subclass stands before its base."""

_TRAITS: dict[type[ProconsulError], str] = {
    errors.OutcomeUnknownError: f"; {errors.OutcomeUnknownError.SUFFIX}",
    errors.CannotReportError: f", and {errors.CannotReportError.SUFFIX}",
    errors.InvalidUuidError: "UUID",
    errors.CaNotReadyError: "internal error: CA |not initialized",
    NotExecutedError: rf"^({_CALLING})?(rpc error getting client: |(node is not the leader"
    rf"|leadership transfer in progress|{errors.RetryElsewhereError.MESSAGE})\Z)",
    ConnectionEndedError: r": EOF\Z|stream closed|session shutdown",
    LeadershipLostError: "leadership lost while committing log",
    UndecidedError: "timed out waiting for raft apply|raft is already shutdown"
    f"|^{_CALLING}(?s:.*)(EOF|stream closed|stream reset|session shutdown|connection reset|timeout)",
    NodeNotReadyError: 'Missing node registration|Check "" is in critical state',
    TransactionDoneError: "the transaction is done",
    AclRowMissingError: f"does not exist: {errors.AclNotFoundError.MESSAGE}",
    ProtocolConflictError: "permit advanced routing|inconsistent protocols|listener protocol",
    UnsupportedRowsError: "cannot store|cannot apply",
    GossipKeyError: "No installed keys could decrypt the message",
    GossipEncryptionError: "[Rr]emote state is",
    SilentMembersError: "nodes reported success",
    GroupNameError: IS_A_GROUP,
}
"""These have no fixed message. An error also gets each class whose pattern it contains, except a denial."""

_QUOTED = r""""(?<![\w\\]")(?:[^"\\]++|\\.)*+"|'(?<!\w')[^']*+'"""
_LINK = rf"(?:^|[:;*] |desc = )({'|'.join(re.escape(cause.MESSAGE) for cause in CAUSES)})"
"""Links also follow the `*` of go-multierror, and the `desc =` of gRPC."""
_BY_MESSAGE = {cause.MESSAGE: cause for cause in CAUSES}


def decode_error[ErrorT: Exception](message: str, origin: type[ErrorT]) -> ErrorT:
    """Returns an error with this message that is an `origin`, and also of the classes that the message names.

    It calls no `__init__`, since each class would build its own message there.
    """
    return _instance(message, _classes(message), origin)


def remote_error(message: str) -> RemoteError:
    """Returns the error in the response of an RPC, so that `except` catches it like a local one."""
    return decode_error(message, RemoteError)


def is_error(message: str, kind: type[ProconsulError]) -> bool:
    """Returns True if a message in a report or in a record is that of an error of this class."""
    return any(issubclass(found, kind) for found in _classes(message))


def is_only(message: str, kinds: tuple[type[ProconsulError], ...]) -> bool:
    """Returns True if a message names no class of error other than these."""
    return all(issubclass(found, kinds) for found in _classes(message))


def wrap_error[ErrorT: Exception](prefix: str, cause: Exception, origin: type[ErrorT]) -> ErrorT:
    """Returns an `origin` with the message "prefix: cause" and the classes of `cause`, like Go's `%w`."""
    kept = (kind for kind in (*CAUSES, *_TRAITS) if isinstance(cause, kind))
    return _instance(f"{prefix}: {cause}", kept, origin)


def _classes(message: str) -> list[type[ProconsulError]]:
    text = re.sub(_QUOTED, '""', message)
    if len(text) > 2 * CHARS_MAX:
        text = f"{text[:CHARS_MAX]}...{text[-CHARS_MAX:]}"
    causes = [_BY_MESSAGE[link[1]]] if (link := re.search(_LINK, text)) else []
    if causes and issubclass(causes[0], errors.PermissionDeniedError):
        return [*causes]
    return [*causes, *(trait for trait, pattern in _TRAITS.items() if re.search(pattern, text))]


def _instance[ErrorT: Exception](
    message: str, classes: Iterable[type[Exception]], origin: type[ErrorT]
) -> ErrorT:
    bases: tuple[type, ...] = (*classes, origin)
    kind = origin if len(bases) == 1 else cast("type[ErrorT]", _subclass(bases))
    return kind.__new__(kind, message)


@lru_cache(256)
def _subclass(bases: tuple[type[Exception], ...]) -> type[Exception]:
    return type(bases[0].__name__, bases, {})
