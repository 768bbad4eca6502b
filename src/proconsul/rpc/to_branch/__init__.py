"""The calls of a server to a branch: no secret goes there, and no response is trusted.

See docs/design/branches.md.
"""
