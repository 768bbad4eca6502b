"""Why a proxy gets no configuration."""

from proconsul.util.errors import ProconsulError


class UnknownProxyError(ProconsulError):
    """No proxy of this id is registered with the agent, or on its node in the catalog."""


class ProxyDeniedError(ProconsulError):
    """The proxy's token does not allow it to act for its service."""


class TokenRefusedError(ProxyDeniedError):
    """The servers have refused the token, so a denial cannot reach the proxy. An outage is no refusal."""


class ProxyShedError(ProconsulError):
    """The proxy should get its configuration from another server."""
