"""Notices damaged data or a stalled log, and decides which reads this server may serve."""
