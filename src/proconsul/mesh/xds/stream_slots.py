"""Shares an agent's slots for streams among tokens, so that one token cannot keep the others out.

A single token may have all slots while nobody else needs one. This is max-min fairness.
"""

from collections.abc import Callable

type Displace = Callable[[], None]
"""Ends a stream that has lost its slot. It also identifies that stream."""


class StreamSlots:
    """At most `count` streams, by token."""

    def __init__(self, count: int, *, acls: bool) -> None:
        """Without `acls`, no stream is displaced, because anybody can invent tokens."""
        self.count = count
        self._acls = acls
        self.used = 0
        self._of_tokens: dict[str, list[Displace]] = {}
        """The newest stream of each token is last. No list is empty."""

    @property
    def unauthenticated(self) -> int:
        """How many streams have shown no token that was checked."""
        return len(self._of_tokens.get("", ())) if self._acls else self.used

    def take(self, token: str, displace: Displace) -> bool:
        """Returns True if the stream gets a slot.

        If none is free, the token with the most streams loses its newest, unless it would then have fewer
        than `token`.
        """
        if self.used >= self.count:
            busiest_token, streams = max(self._of_tokens.items(), key=lambda item: len(item[1]))
            if not self._acls or len(streams) < len(self._of_tokens.get(token, ())) + 2:
                return False
            newest = streams[-1]
            self.release(busiest_token, newest)
            newest()
        self._of_tokens.setdefault(token, []).append(displace)
        self.used += 1
        return True

    def release(self, token: str, displace: Displace) -> None:
        """Frees the slot of a stream. Does nothing if the stream has lost it."""
        streams = self._of_tokens.get(token, [])
        if displace in streams:
            streams.remove(displace)
            self.used -= 1
            if not streams:
                del self._of_tokens[token]
