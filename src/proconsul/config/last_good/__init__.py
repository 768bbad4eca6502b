"""The copy of an operator's configuration files with which the agent last worked.

See docs/design/machines.md.
"""
