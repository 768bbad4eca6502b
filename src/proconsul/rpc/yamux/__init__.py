"""Many streams over one connection, in the protocol of hashicorp/yamux. `core` does no I/O."""
