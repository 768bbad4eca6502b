"""Many streams over one connection, in the protocol of hashicorp/yamux. `core` does no I/O.

Across a WAN, it also paces the streams and measures their progress.
"""
