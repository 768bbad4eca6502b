"""Many short calls on one yamux stream, between two agents of proconsul (docs/design/rpc.md).

A connection offers batches by one more field in `Status.Ping`. Each call passes the ordinary dispatcher, and
can be cancelled. Blocking queries, requests above 4 KiB and calls beyond 192 take ordinary streams. For a
response above 32 KiB the server opens a stream, so that it needs no further round trip. Batches also carry
the entity tags of repeated reads.
"""
