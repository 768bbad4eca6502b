"""Keeps the services of `services add` in the membership record, for the successor of a machine."""
