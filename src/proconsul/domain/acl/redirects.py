"""The two addresses of a sign-in, as a person's terminal and browser see them (RFC 8252, section 7.3).

She opens the provider's address, and the provider sends her back to loopback with a code.
There is no I/O here.
"""

import re
from typing import NamedTuple, Self
from urllib.parse import parse_qsl

from proconsul.util.command_errors import CommandError
from proconsul.util.provider_errors import quoted

CALLBACK_HOST = "localhost"
CALLBACK_PORT = 8550
CALLBACK_ADDRESS = f"{CALLBACK_HOST}:{CALLBACK_PORT}"
_SCOPE_REMEDY = ". An administrator must remove that scope from OIDCScopes of the auth method"


def redirect_uri(address: str) -> str:
    """Returns the URL to which the provider sends her browser, for HOST:PORT."""
    return f"http://{address}/oidc/callback"


def checked_auth_url(url: str) -> str:
    """Returns the provider's address. Raises `CommandError` if it is not safe to print and to open."""
    if not re.fullmatch(r"https?://[!-~]+", url):
        raise CommandError("The agent has sent an address that is not an HTTP URL")
    return url


class SignInUrl(NamedTuple):
    """The query of either address."""

    parameters: dict[str, str]

    @classmethod
    def parse(cls, url: str) -> Self:
        """Accepts any text. Without a query, it has no state."""
        return cls(dict(parse_qsl(url.strip().partition("?")[2].partition("#")[0])))

    @property
    def state(self) -> str:
        return self.parameters.get("state", "")

    @property
    def is_response(self) -> bool:
        """True if the provider has sent her to this address, with a code or with an error."""
        return bool(self.state) and not self.parameters.keys().isdisjoint(("code", "error"))

    def code(self) -> str:
        """Returns the provider's code. Raises `CommandError` with its reason if it has sent none."""
        if "code" in self.parameters:
            return self.parameters["code"]
        error = self.parameters.get("error", "")
        reason = quoted(": ".join(filter(None, (error, self.parameters.get("error_description")))))
        remedy = _SCOPE_REMEDY if error == "invalid_scope" else ""
        raise CommandError(f"The provider has refused the sign-in: {reason}{remedy}")
