"""How a person's call went, as her command reports it for the history. `connect dial` loads this module.

The report travels in the request for a leaf. A modified client can lie, so the history marks it as the
client's own claim. The server that signs a certificate records that itself.
"""

from enum import StrEnum


class CallOutcome(StrEnum):
    """Nothing verifies it, because the servers do not see the call."""

    CONNECTED = "connected"
    REFUSED = "refused"
    """An intention denies the call, or the token may not dial as that identity."""
    FAILED = "failed"
    FORWARDING = "forwarding"
    """A proxy has begun to listen for calls to the target. It does not report each of them."""
