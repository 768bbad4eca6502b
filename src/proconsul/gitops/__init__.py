"""`config export`, `config diff` and `config apply`: a directory of config entries.

It uses the HTTP API. The servers commit the changes of one `apply` as one transaction, and record them.

See docs/design/machines.md.
"""
