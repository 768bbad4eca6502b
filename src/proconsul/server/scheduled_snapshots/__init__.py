"""Takes snapshots on a schedule, and keeps them in a directory or in S3.

The schedule is a leader routine. A separate agent, as in Consul Enterprise, would need a service, a lock, and
a token that can read every secret. A leader that cannot store snapshots keeps leading, because an election
would not repair a shared store. A worker process stores each one with botocore, which unlike libcloud finds
the credentials of instance roles and web identities.

The last outcome is a portable record, because backups matter most during a migration from Consul. A restore
does not rewind it: the leader writes its own copy back, and takes a snapshot. A leader that finds an older
record errs towards an early snapshot, and ignores one that names none of the present servers.

Files are named `proconsul-DATACENTER-TIME-INDEX-SERIES-CHECKSUM.snap`, with `.age` appended if encrypted. The
series is a random ID of the cluster, and retention stays within it. Otherwise a rebuilt, empty cluster would
rotate out the snapshots from which it is to be restored. The leader reads each file back, and deletes one
only when its series has `retain` newer, intact ones in the same place. It verifies checksums in a directory,
and sizes and metadata in S3. A missing file is replaced in the next interval, but while the state is
unchanged, a loss in S3 may go unnoticed for a day. After a restore, nothing is deleted until the next
interval, so that the operator can try another snapshot.

Snapshots are encrypted to public keys in the age format. A server thus holds no key to them, and `age` can
recover them without proconsul. A store's own encryption is no substitute, since it decrypts for every reader.

- The worker and the commands encrypt, so the RPC and the API keep Consul's format. Commands keep the plain
  archive in memory. A server uses unnamed temporary files, since its disk has the same secrets.
- The keys are settings, so a restore cannot rewind them, and a token cannot add one. A server that is rebuilt
  from an encrypted snapshot, and has no key, gets the public keys of `-decrypt-with`.
- A second portable record names the last snapshot with its keys. If they differ from those of an encrypting
  leader, or the record is about another snapshot, that leader takes a new one.
- The checksum in the name is that of the encrypted file, so verification and retention need no key.
- age does not authenticate the sender. Anybody with the public key and write access can add a snapshot.
- Decryption needs about three times the file's size in memory, since all of it is authenticated first.
"""
