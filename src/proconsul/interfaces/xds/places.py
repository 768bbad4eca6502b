"""Shares an agent's places for streams among tokens, so that one token cannot keep the others out.

A single token may have all places while nobody else needs one. This is max-min fairness.
"""

from __future__ import annotations

from collections.abc import Callable

Displace = Callable[[], None]
"""Ends a stream that has lost its place. It also identifies that stream."""


class Places:
    """At most `count` streams, by token."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.used = 0
        self._of_tokens: dict[str, list[Displace]] = {}
        """The newest stream of each token is last. No list is empty."""

    def take(self, token: str, displace: Displace) -> bool:
        """Returns True if the stream gets a place.

        If none is free, the token with the most streams loses its newest, unless it would then have fewer
        than `token`.
        """
        if self.used >= self.count:
            richest, streams = max(self._of_tokens.items(), key=lambda item: len(item[1]))
            if len(streams) < len(self._of_tokens.get(token, ())) + 2:
                return False
            newest = streams[-1]
            self.give_back(richest, newest)
            newest()
        self._of_tokens.setdefault(token, []).append(displace)
        self.used += 1
        return True

    def give_back(self, token: str, displace: Displace) -> None:
        """Frees the place of a stream. Does nothing if the stream has lost it."""
        streams = self._of_tokens.get(token, [])
        if displace in streams:
            streams.remove(displace)
            self.used -= 1
            if not streams:
                del self._of_tokens[token]
