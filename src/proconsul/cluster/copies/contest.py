"""Decides whether this process yields to another one with the same identity. It does no I/O.

A process yields if a rival's reported seniority exceeds its own present one. Seniority only grows, and a
process that has yielded reports none, so two cannot yield to each other, whatever the delays and clocks.

Seniority is the time since the process first served, then the time since its start, then its run ID. Both
times are whole seconds of its monotonic clock. A server of a later generation ranks above all that. No
operator has to confirm a move, because pods move at every restart.

Without the managed CA, the HMAC of a claim is under a secret in `last-run.json`. A server then also believes
another server with its ID that it has dialled.
"""

import hmac
import math
import threading
from collections import deque
from collections.abc import Callable
from copy import replace

from proconsul.domain.base import decode, encode
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim, SignedClaim
from proconsul.util.gocase import go_lower

RIVALS_MAX = 8


class Contest:
    """The claim of one process. The threads of gossip and of requests may both use it."""

    def __init__(
        self, own: IdentityClaim, secret: bytes, clock: Callable[[], float], *, is_enrolled: bool
    ) -> None:
        """`clock()` returns monotonic seconds. With `is_enrolled`, the secret alone is the identity."""
        self.own = own
        self._secret = secret
        self._clock = clock
        self._is_enrolled = is_enrolled
        self._started_at: float | None = None
        self._ready_at: float | None = None
        self._lock = threading.RLock()
        self._seen: deque[str] = deque(maxlen=RIVALS_MAX)
        self.winner: IdentityClaim | None = None
        """The rival to which this process has yielded."""
        self.suspects: deque[AgentAddress] = deque(maxlen=RIVALS_MAX)
        """The addresses that the owner should ask."""
        self.losers: deque[IdentityClaim] = deque(maxlen=RIVALS_MAX)
        """The copies that have reported their fence. The owner takes them out."""

    @property
    def running_s(self) -> int:
        """The seconds since `mark_started`, rounded up; 0 before it."""
        return self._seconds_since(self._started_at)

    def mark_started(self) -> None:
        """Notes that the agent has passed its first check. It then outranks a copy that has not."""
        self._started_at = self._clock()

    def mark_ready(self, generation: int = 0) -> None:
        """Notes that the agent serves. It then outranks a copy that never reached the cluster."""
        self.own = replace(self.own, generation=max(generation, self.own.generation))
        if self._ready_at is None:
            self._ready_at = self._clock()

    def claim(self, *seen: str) -> SignedClaim:
        """Returns this process's present claim, which names the known rivals and these run IDs."""
        with self._lock:
            body = encode(replace(self._present(), seen=(*self._seen, *seen)))
        return SignedClaim(body, self._mac(body))

    def respond(self, signed: SignedClaim) -> SignedClaim | None:
        """Handles anybody's request. Returns None unless it may be a copy's. Raises `WireError`."""
        other = self.receive(signed, is_from_server=False)
        return self.claim(other.run_id) if other is not None else None

    def receive(self, signed: SignedClaim, *, is_from_server: bool) -> IdentityClaim | None:
        """Yields to a proven senior. Returns the claim if it may be a copy's. Raises `WireError`.

        `is_from_server` means that it is the response of a server that we dialled.
        """
        other = decode(signed.body, IdentityClaim)
        has_secret = hmac.compare_digest(signed.mac, self._mac(signed.body))
        if not self._is_rival(other, has_secret):
            return None
        is_proven = has_secret or is_from_server
        with self._lock:
            if other.is_fenced:
                self.losers.extend([other] if is_proven else [])
                return other
            self.suspects.append(other.address)
            if is_proven and other.run_id not in self._seen:
                self._seen.append(other.run_id)
            # A claim that does not name this run could be a replay from before a move.
            is_concurrent = is_proven and self.own.run_id in other.seen
            if is_concurrent and other.seniority > self._present().seniority:
                self.winner = self.winner or other
        return other

    def _is_rival(self, other: IdentityClaim, has_secret: bool) -> bool:
        own = self.own
        if other.address == own.address:
            return False  # a second start on the same machine fails to bind
        if self._is_enrolled:
            return has_secret  # between two keys, the membership record decides
        has_id = other.node_id.lower() == own.node_id.lower()
        if has_secret:
            return has_id or go_lower(other.node) == go_lower(own.node)
        return has_id and bool(own.address.rpc_port and other.address.rpc_port)

    def _present(self) -> IdentityClaim:
        return replace(
            self.own,
            serving_s=self._seconds_since(self._ready_at),
            running_s=self.running_s,
            is_fenced=self.winner is not None,
        )

    def _seconds_since(self, at: float | None) -> int:
        """With finer units, two that started together would each see the other as later, by the latency."""
        return 0 if at is None else math.floor(self._clock() - at) + 1

    def _mac(self, body: bytes) -> bytes:
        return hmac.digest(self._secret, body, "sha256")
