"""Serves the catalog and health of a group of datacenters under one name (docs/design/branches.md).

A group serves these reads, with filters, tags, `cached` and blocking queries. Everything else refuses its
name, including the reads for proxies and those with `peer`.

    read                                response
    instances of a service, all nodes   the rows of all members, ordered by member
    checks                              the same, each with the additional field `Datacenter`
    all services                        all names, each with the tags from all members
    one node                            the node if only one member has it, and otherwise an error
    a service by DNS                    A, AAAA and SRV records; a target names its own datacenter

`near` puts this datacenter's rows first, and then those of the nearest members. A lookup fails if no member
has responded yet. A member without a leader counts as silent after `rpc_hold_timeout`, except for stale
reads. Responses of the catalog have no checks, so only the header of missing members shows that their rows
are old.

Servers of Consul get no such entry, and know no route to its name. Client agents of Consul treat the merged
rows as those of one remote datacenter. They send no header about missing members, show no datacenter in
checks, translate local addresses too, and name the group in SRV targets.
"""
