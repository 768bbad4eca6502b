"""What the operator has declared about how and when a datacenter can be reached (docs/design/tunnels.md)."""

from __future__ import annotations

from msgspec import Struct


class Reachability(Struct, frozen=True, order=True):
    """The default is a datacenter that accepts connections at all times. The greater of two copies wins."""

    incarnation: int = 0
    """A datacenter that is admitted again under the same name does not inherit the declaration."""
    version: int = 0
    """It grows with each change, and is at least the Unix time of that change in seconds."""
    outbound_only: bool = False
    """Its gateways dial the relays, and all traffic to it returns through those connections."""
    often_offline: bool = False
    """Its absence is no fault, and no procedure waits for it."""
