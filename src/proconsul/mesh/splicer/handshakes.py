"""Estimates the progress of a call's own TLS handshake from the sizes and the order of its messages.

The splicer reads none of them. Only the called side can show that a caller is no stranger: after its first
flight and the caller's reply, it sends more than an alert (RFC 8446, section 2; RFC 5246, section 7.3).

See docs/design/tunnels.md.
"""

from collections.abc import Callable

FLIGHT_BYTES_MIN = 128
"""A HelloRetryRequest is shorter, and the first flight of a resumed session is longer."""
FLIGHT_BYTES_MAX = 64 * 1024
ALERT_BYTES_MAX = 24


class HandshakeProgress:
    """Follows one call at a relay. It calls `on_reply` as soon as the handshake may have finished."""

    def __init__(self, on_reply: Callable[[], None]) -> None:
        self._on_reply = on_reply
        self._flight_bytes = 0
        """The size of the first flight, or 0 until the caller has replied to it."""
        self.site_bytes = 0

    @property
    def is_accepted(self) -> bool:
        """True if the called side has sent something that a stranger would not get."""
        return self.site_bytes > (self._flight_bytes or FLIGHT_BYTES_MAX) + ALERT_BYTES_MAX

    def note_caller_data(self) -> None:
        if not self._flight_bytes and self.site_bytes >= FLIGHT_BYTES_MIN:
            self._flight_bytes = min(self.site_bytes, FLIGHT_BYTES_MAX)
            self._on_reply()
