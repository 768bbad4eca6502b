"""What the splicers of a site and a relay send each other, within the mutual TLS of their Envoys.

    control connection    site:  CONTROL, session ID       then ACK for each read
                          relay: DIAL and PING
    spare connection      site:  SPARE, session ID         after START: ACK, frames
                          relay: RETIRE, or START and frames

A site may send the ACK of a spare early, to have it replaced. A relay then closes the spare if it is idle.
If `START` was already on its way, the call goes ahead, so no call is lost in that race.

A frame is a length of four bytes and that many bytes of the call. An empty frame ends one direction.
A site ignores other bytes on the control connection, which leaves them to later releases.

The two ends may be of different releases, so the protocol may only grow.

Each pair of gateways has one control connection, and its session ID has 8 bytes. `DIAL` orders a spare, and
the relay sends `PING` after 5 s of silence. The site starts a new session after 11 s of silence. That
replaces the spares and the connections of servers, but ends no call of a service.

See docs/design/tunnels.md.
"""

CONTROL = b"C"
SPARE = b"S"
SESSION_ID_BYTES = 8
DIAL = b"D"
"""Orders a spare connection. The site dials until one gets `START` or `RETIRE`."""
PING = b"P"
START = b"G"
RETIRE = b"R"
ACK = b"A"
LENGTH_BYTES = 4

PING_INTERVAL_S = 5.0
SITE_SILENCE_S_MAX = 11.0
"""The site then starts another session. That ends no call of a service."""
RELAY_SILENCE_S_MAX = 20.0
"""It is longer, so that a site can replace its session without a gap."""
ORDERS_MAX = 128
"""The most spare connections of a session, including those being dialled. Their handshakes take about
3 s at 2 Mbit/s, so more would only time out."""
