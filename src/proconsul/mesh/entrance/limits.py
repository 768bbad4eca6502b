"""The limits of the entrance. docs/design/entrance.md gives their reasons."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class EntranceLimits:
    """A source is an IPv4 address or an IPv6 /64. A connection is one forwarded TCP connection."""

    handshakes: int = 512
    handshakes_per_source: int = 64
    handshake_bytes: int = 48 << 10
    """All input before authentication. Six offers of RSA keys with 16,384 bits need less than half."""
    handshake_s: float = 120.0
    """She may have to compare a fingerprint, and to type a passphrase."""
    attempts: int = 10
    """An SSH agent offers all its keys in turn."""
    sessions: int = 1024
    sessions_per_person: int = 64
    terminals_per_session: int = 4
    connections: int = 2048
    connections_per_person: int = 256
    connections_per_s: float = 50.0
    """For each person, after a burst of `connections_per_person`. Further requests wait."""
    stalls: int = 256
    """The directions of connections that wait for their receiver. Each holds about 1 MiB."""
    keepalive_s: float = 30.0
    """After four such periods without a packet from the client, the session ends."""
    out_of_touch_s: float = 300.0
    """How long the last list of people counts if the agent does not confirm it."""
