"""The types of Raft's configuration, autopilot and snapshots."""
