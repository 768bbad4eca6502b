"""The mesh's roots as a row of the membership record. Only a recovery reads it (ADR 23)."""

from __future__ import annotations

from msgspec import Struct


class MeshRoot(Struct, frozen=True, order=True):
    """The public part of a `CARoot` that is the same in all datacenters."""

    id: str
    certificate: str
    cluster_id: str
    rotated_out_ns: int = 0
    """0 for the active root."""


class MeshTrust(Struct, frozen=True, order=True):
    """The roots that the primary last trusted. Of two rows, the greater one counts."""

    version: int = 0
    """The Unix time in seconds, but the primary raises it with each change even if its clock goes back."""
    cluster_id: str = ""
    active_id: str = ""
    roots: tuple[MeshRoot, ...] = ()
