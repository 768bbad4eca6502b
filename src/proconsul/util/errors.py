"""The base of every error that proconsul raises on purpose.

An error names what is wrong and what to do. Each folder derives its errors from `ProconsulError`. Only HTTP,
RPC and the command line translate them for their clients.
"""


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


class ListenError(ConfigError):
    """The agent cannot listen at `address`, which is a host and a port, or the path of a Unix socket."""

    def __init__(self, message: str, address: tuple[str, int] | str) -> None:
        super().__init__(message)
        self.address = address
