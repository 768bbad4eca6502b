"""Errors of the state store. The FSM returns them as results; endpoints raise them again."""

from proconsul.domain.errors import BootstrapClosedError, DomainError
from proconsul.util.errors import ProconsulError


class StateError(DomainError):
    """A command that the state refuses. It changed nothing; every server refuses it alike."""


class BootstrapRaceError(BootstrapClosedError, StateError):
    """Another bootstrap of the ACLs was committed first."""


class FsmError(ProconsulError):
    """A log entry or snapshot that this server cannot apply: going on would diverge."""


MISSING_NODE = "Missing node registration"
MISSING_SERVICE = "Missing service registration"
MISSING_SESSION_ID = "Missing session ID"
MISSING_CA_ROOT_ID = "Missing CA Root ID"
