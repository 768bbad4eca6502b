"""Reads and ends the Unix accounts through which release 0.5.0 let people in by the machine's sshd."""
