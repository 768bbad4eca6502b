"""Which datacenter is the primary, and how another one takes over (docs/design/membership-record.md).

Promotions are ordered by epoch, time and name. A leader stores its new role before any other write, and
restarts its routines, so replication never compares the indexes of two primaries. A `primary_datacenter` that
names a former primary is overridden. Another name is obeyed, but creates no epoch, since one mistyped file
must not take over the federation. Without the managed CA, Raft has no membership record before the first
promotion or removal.

If the primary is lost after it has committed a planned promotion, and before anyone has heard of it, the
promotion has to be forced. If one side of a partition removes a datacenter while the other promotes it by
force, the primary may be a removed datacenter. Another one must then be promoted by force.
"""
