"""`config export`, `config diff` and `config apply`: a directory of config entries.

See docs/design/machines.md.
"""
