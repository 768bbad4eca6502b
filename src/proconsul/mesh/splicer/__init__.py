"""The splicer: a gateway's helper process, which joins calls to connections that a site has dialled.

Every mesh gateway runs one, so this package imports no third-party library.

It also leads its gateway's connections through an HTTP proxy.

See docs/design/tunnels.md.
"""
