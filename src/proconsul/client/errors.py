"""The errors of the client."""

from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import CONFIG_DIRECTORY, MANAGEMENT_TOKEN_FILE

TOKEN_MISSING = (
    "No token was given, and ACLs need one: set CONSUL_HTTP_TOKEN. After `proconsul setup`, the first\n"
    f"server has one in {CONFIG_DIRECTORY}/{MANAGEMENT_TOKEN_FILE}, and `proconsul acl recover` replaces it."
)


class ApiError(CommandError):
    """The agent could not be reached, or did not answer 200. It also has the class of the agent's error."""

    def __init__(self, text: str, status: int = 0, index: int = 0, body: str = "") -> None:
        self.args = (text,)
        self.status = status
        self.body = body
        self.index = index
        """The index from which a blocking query continues after a 404."""


class AgentAbsentError(ApiError):
    """Nothing listens at the agent's address."""


class SettingsError(ApiError):
    """An address, a token or a file of TLS cannot be used."""
