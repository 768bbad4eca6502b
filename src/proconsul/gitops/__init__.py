"""`config export`, `config diff` and `config apply`: a directory of config entries.

It uses the HTTP API. The servers commit the changes of one `apply` as one transaction, and record them.

Operators keep policy in git, and change it by hand in an incident. A loop over `config write` can fail
halfway, and the next run of CI would undo the urgent change. Ordering the writes is not enough, because some
valid changes have no safe order. So `apply` is one command of the log (`state.directories`), and changes only
entries that are as the directory last saw them (`changes`).

The servers keep a record of each directory, with a *claim* for each entry: the digest of the version that was
last applied. An entry has at most one claim. The claim outlasts a deletion by somebody else, which is how
`apply` notices it. A mark in `Meta` would vanish with the entry, and any token that writes keys could forge a
list in the key-value store. A kind of config entry would keep Consul out of the quorum, and could not be
filtered by the permissions for each entry.

After a restore, the records match the entries, and the next `apply` repeats the lost changes. A lost change
that was made by hand and then exported is a conflict.

What `services add`, `services publish`, ACME and `intention disconnect` write is left out of the comparison,
and kept. A file can take over what the first two write. Such entries are recognised by their marks, which
anybody who may write the entry can set.
"""
