"""The timeouts for calls of services, as functions of a route's round-trip time (docs/design/calls.md).

Each takes a step of `domain.federation.round_trips`, in ms, and returns seconds. The step 0 stands for a near
or unmeasured route. Its timeouts suffice for a round trip of 800 ms, so a link may slow down at any time.

    timeout, for the step r                  default                           at 800 ms    in Consul
    a gateway's TCP connect, 4 attempts      1.25 s + r, across the WAN 2 s    2.25 s       5 s, once
                                             or more
    a sidecar's handshake, 4 or 8 attempts   3 s + 3r                          6 s          5 s, once
    the check of a route for services        2r, and at least 2.75 s           2.75 s       none
    a check for servers, or for transit      2.75 s + 2r                       4.75 s       none

A handshake gets at least 5 s if there is neither a failover target nor a second local instance. The step 0
also applies with `disable_coordinates`, and with servers of Consul.

A lower `ConnectTimeout` in the resolver speeds up failover on links that are known to be fast.
"""

UNMEASURED_ROUND_TRIP_MS = 750
"""For cluster peers, and datacenters that are called without gateways. It gives at least Consul's 5 s."""
DETOUR_ROUND_TRIP_MS_MIN = 250
"""With this value, a handshake can cross two links of 800 ms before they have been measured."""
TUNNEL_ROUND_TRIP_MS_MIN = 750
"""A handshake in a tunnel may first wait for a spare connection, so it gets at least Consul's 5 s."""


def hop_timeout_s(round_trip_ms: int) -> float:
    """Returns a gateway's time for a TCP connect. It includes the retransmission of a SYN after 1 s."""
    return 1.25 + round_trip_ms / 1000


def handshake_timeout_s(round_trip_ms: int) -> float:
    """Returns a sidecar's time for TCP and TLS, which take up to three round trips.

    The rest is for a gateway's failed attempt, a lost packet, or a busy machine.
    """
    return 3.0 + 3 * round_trip_ms / 1000


def check_timeout_s(round_trip_ms: int, *, is_binding: bool) -> float:
    """Returns the time for the check of a route, which takes two round trips.

    A binding check can leave a cluster without any route, so it also allows for lost packets on a slow link.
    Other checks only choose among routes, and two of them fit into 15 s for up to two links of 1 s.
    """
    round_trip_s = round_trip_ms / 1000
    return 2.75 + 2 * round_trip_s if is_binding else max(2.75, 2 * round_trip_s)
