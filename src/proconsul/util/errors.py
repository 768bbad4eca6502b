"""The base of every error that proconsul raises on purpose.

An error names what is wrong and what to do. Each folder derives its errors from `ProconsulError`. Only HTTP,
RPC and the command line translate them for their clients.
"""

from __future__ import annotations


class ProconsulError(Exception):
    """Base of all expected errors. Their messages are written for operators."""


class WireError(ProconsulError):
    """Bytes from a peer are malformed or exceed a limit. The fault is the peer's."""


class RemoteError(ProconsulError):
    """Another server executed the call and returned this message. `remote_error` adds its class."""

    safe_to_retry = False


class NewerDataError(ProconsulError):
    """Stored data need a capability that this build lacks. They are intact, and a newer build reads them."""


class ConfigError(ProconsulError):
    """A setting is unknown, invalid or contradictory. The message names the key, the file and what to do."""
