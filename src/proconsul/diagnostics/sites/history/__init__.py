"""The findings of sites over time: how servers record, keep, copy and show them.

The history also says who changed what.

See docs/design/diagnosis.md.
"""
