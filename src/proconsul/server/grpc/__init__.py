"""The gRPC methods that agents of Consul 1.10 and later call on the server port (docs/design/rpc.md).

A connection begins with the type byte 8, or has the ALPN name `consul/rpc-grpc`. The rules for certificates
and the limits are those of RPC. The port serves subscriptions, `TransferLeader` and the methods of peering.
Our agents call these by gRPC only at servers of Consul.
"""
