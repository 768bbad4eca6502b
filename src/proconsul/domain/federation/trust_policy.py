"""The settings on which the rules of trust depend. The rules take them with a copy of the record."""

from msgspec import Struct


class TrustPolicy(Struct, frozen=True, kw_only=True):
    """The position of the server that decides. A promotion outdates it, so it must not be stored."""

    datacenter: str
    primary_datacenter: str
    domain: str
    """Without a final dot."""
    has_managed_ca: bool
