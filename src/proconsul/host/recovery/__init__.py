"""Recovers what a server has lost: the management token, the quorum, or a log that it can apply."""
