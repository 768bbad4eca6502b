"""The SSH entrance: a server that only forwards people's connections into the mesh.

It is a process of its own, and uses only the HTTP API of its agent. See docs/design/entrance.md.
"""
