"""Copies the prefixes of `shared-keys` entries from the primary to other datacenters.

A datacenter's blocking query carries the root of a tree for each prefix. It needs `acl:write`, or a branch's
certificate and an entry that names that branch. Deletions travel as hashes, so a branch learns no earlier
name. Leaders keep a hash of each key in memory, which limits the size of a prefix.

A guarded record marks each complete copy, and is written by the same command as its keys. The first such
command applies only if no local key has changed since the comparison. The primary writes its own record
before the entry, with a random ID. A promoted datacenter has one only if it had a copy. It notes that copy's
digest and position, and others follow it only if their own copy is not newer.

A former primary keeps getting the keys, since it would otherwise acknowledge writes that nobody gets. The new
primary notes this in the record, and not in the entry, which may come from a directory. A new prefix inherits
the note from those last shared there. The note ends when an entry includes that datacenter, and does not
count for a confined one or for `OverwriteLocalKeys`.

- If the entry is deleted, is missing in a restored snapshot, or drops a datacenter, the record is deleted
  there. The keys stay, with their provenance.
- If the prefix of an entry changes, the keys that stay shared go on following, and never become writable.
- If the primary is restored, the copies follow it back.
- In a planned promotion, writes to shared prefixes wait. The former primary's keys become a copy, and lose
  their locks. `server.kv.moved_locks` keeps the next holders waiting.
- After a forced promotion, a copy with keys or values that the new primary lacks stays as it is, also with
  `OverwriteLocalKeys`. A key whose deletion the new primary has missed returns, and the copy saves it as a
  conflict.
- The entry is refused while the primary has a server of Consul. A secondary of Consul gets nothing, and shows
  as lagging.

See docs/design/replication.md.
"""
