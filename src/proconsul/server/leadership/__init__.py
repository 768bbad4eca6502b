"""Runs the leader's routines, and keeps the catalog and Raft in step with the LAN pool."""
