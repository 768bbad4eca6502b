"""The findings of all sites, which one server collects for Prometheus, `status` and the console.

See docs/design/diagnosis.md.
"""
