"""Raft in the protocol of hashicorp/raft 1.1.2, without I/O. Use it through `machine.Raft`."""
