"""What the operator has declared about how and when a datacenter can be reached (docs/design/tunnels.md).

The declarations are part of the roles, and each adds about 90 bytes. A setting in the site's own files would
be missing while the site is away, and would let a branch choose what the relays run.

A site returns by the ordinary repairs: a machine is known by its listed key, and endorsements lead from old
roots to new ones. Declaring it often offline only replaces the operator's `-skip`, and the deletion of the
file `last-seen`. A revocation names a silent site as unconfirmed. While a skipped site is away, a retired
root of the agents' CA still admits listed keys, so only a revocation or a removal shuts a machine out.

The mesh does not wait for a silent site before it signs under a new root. If only that site's servers are
down, its proxies lose their calls to and from other datacenters until the servers are back.

When the usual routes of an outbound-only site fail, it exchanges the record with any full member that is not
a spoke, and through `primary_gateways`. If a split or a removal leaves no relay, the primary relays.
Declaring a running site outbound-only refuses new calls to it until its gateways have dialled.
"""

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
