"""The core of a server, with the catalog, keys, sessions and ACLs. Features add subsystems to it."""
