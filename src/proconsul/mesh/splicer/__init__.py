"""The splicer: a gateway's helper process, which joins calls to connections that a site has dialled.

Every mesh gateway runs one, so this package imports no third-party library.

See docs/design/tunnels.md.
"""
