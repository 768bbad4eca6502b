"""The errors of the client. All are an `ApiError`, and have the messages of Consul's own client."""

from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import CONFIG_DIRECTORY, MANAGEMENT_TOKEN_FILE

TOKEN_MISSING = (
    "No token was given, and ACLs need one: set CONSUL_HTTP_TOKEN. After `proconsul setup`, the first\n"
    f"server has one in {CONFIG_DIRECTORY}/{MANAGEMENT_TOKEN_FILE}, and `proconsul acl recover` replaces it."
)


class ApiError(CommandError):
    """A call failed. An error from the agent also has its class in `proconsul.domain.errors`."""

    def __init__(self, text: str, status: int = 0, index: int = 0, body: str = "") -> None:
        self.args = (text,)
        self.status = status
        """The HTTP status, or 0 if there was no response."""
        self.body = body
        self.index = index
        """The index from which a blocking query continues after a 404."""


class NoResponseError(ApiError):
    """The connection failed or timed out. A write may still have taken effect."""


class AgentAbsentError(NoResponseError):
    """Nothing listens at the agent's address, so nothing was sent."""


class SettingsError(ApiError):
    """An address, a token or a certificate cannot be used."""


class ClientClosedError(ApiError):
    """The client was closed before or during the call."""


class LockConflictError(ApiError):
    """The key belongs to something else: plain data, another kind of lock, or another limit."""


class LockTimeoutError(ApiError):
    """The lock did not become free in time."""


class LockLostError(ApiError):
    """The lock or the leadership was lost before the end of its block."""
