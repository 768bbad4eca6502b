"""A gRPC service that echoes, and its client: `grpc_ping.py serve|ping PORT`.

With `serve PORT NAME`, it responds with that name instead.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

SERVICE = "fgrpc.PingServer"
"""The name that Consul's cases look for in statistics."""


def serve(port: str, name: str = "") -> None:
    def respond(request: bytes, _context: object) -> bytes:
        return name.encode() or request

    handler = grpc.method_handlers_generic_handler(
        SERVICE, {"Ping": grpc.unary_unary_rpc_method_handler(respond)}
    )
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def ping(port: str) -> None:
    options = [("grpc.default_authority", f"localhost:{port}"), ("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(f"127.0.0.1:{port}", options) as channel:
        sys.stdout.buffer.write(channel.unary_unary(f"/{SERVICE}/Ping")(b"hello", timeout=10))


if __name__ == "__main__":
    {"serve": serve, "ping": ping}[sys.argv[1]](*sys.argv[2:])
