"""The findings of sites over time: how servers record, keep, copy and show them.

See docs/design/diagnosis.md.
"""
