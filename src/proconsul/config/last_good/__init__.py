"""The copy of an operator's configuration files with which the agent last worked.

`app/fallback.py` decides when the copy is used.

See docs/design/machines.md.
"""
