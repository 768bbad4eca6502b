"""Serves the devices that the centre has declared for this machine (docs/design/envoy.md).

`keeper` follows the servers and the machine, `plan` decides what is served, `definitions` turns that into the
registrations of `services add -external`, and `files` has what outlasts the process or passes to root.

An adopted device keeps its ID and its port, and so its listener. Its file from `services add` then has no
effect, and a removal revokes its token.
"""
