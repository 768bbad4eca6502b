"""Reads and ends the Unix accounts through which people came in by sshd, before the SSH entrance."""
