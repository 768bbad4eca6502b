"""The commands of the Raft log, and the checks that precede a proposal."""
