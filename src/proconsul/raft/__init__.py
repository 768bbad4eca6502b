"""Runs Raft with a disk, a clock and a network. Use it through `node.RaftNode`."""
