"""The findings of all sites, which one server collects for Prometheus, `status` and the console.

That server also finds the services that are down.

See docs/design/diagnosis.md.
"""
