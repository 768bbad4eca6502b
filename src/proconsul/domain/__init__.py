"""The types that RPC, the log and the tables share, and the rules that need no I/O."""
