"""Sends each site the rows that have changed in the primary, and commits them there whole.

docs/design/replication.md has the design.

A *row* is one encoded config entry, intention, policy, role or token. The rows of a kind form a hash *tree*.
A *unit* is a group of kinds that a site commits together: entries with intentions, or all ACLs. A *state* is
the content of a unit at one moment, and its *tag* is a hash of the digests of its trees.
The units are independent, so a new token may arrive before or after an entry that was written later.

One change passes through the modules in this order:

    primary   source      encodes the changed rows, with `config_rows` or `acl_rows`
              views       updates the trees of each branch, and those that all full members share
              reduction   turns the restrictions that a branch cannot read into denials
              feed        ends the site's blocking query, with the rows that `history` finds missing
    site      transfer    collects responses in memory, until its trees have the primary's digests
              replica     commits the commands that `config_plan` or `acl_plan` derive from the difference
    primary   publisher   reads the site's new position from its next request, for `arrival`

Shared keys use the same `tree`, `history`, `feed` and `transfer`. Beside Consul, `follower` falls back to
`lists`.
"""
