"""Both ends of gRPC streams, with grpcio's defaults: `serve PORT`, or `call PORT [CA_FILE]`."""

import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue

import grpc

SILENCE_S = 35
METADATA = (("request_id", "7"), ("trace-bin", b"\0\xff"))


def echo(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    received = dict(context.invocation_metadata())
    context.set_trailing_metadata([(key, received[key]) for key, _ in METADATA])
    yield from requests


def download(request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
    yield request
    time.sleep(SILENCE_S)
    yield request
    context.abort(grpc.StatusCode.DATA_LOSS, "100% gone")


def upload(requests: Iterator[bytes], _context: grpc.ServicerContext) -> bytes:
    return str(sum(map(len, requests))).encode()


def serve(port: str) -> None:
    methods = {
        "Echo": grpc.stream_stream_rpc_method_handler(echo),
        "Download": grpc.unary_stream_rpc_method_handler(download),
        "Upload": grpc.stream_unary_rpc_method_handler(upload),
    }
    handler = grpc.method_handlers_generic_handler("shop.Files", methods)
    server = grpc.server(ThreadPoolExecutor(32), [handler])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def call(port: str, ca_file: str = "") -> None:
    if ca_file:
        roots = grpc.ssl_channel_credentials(Path(ca_file).read_bytes())
        channel = grpc.secure_channel(f"localhost:{port}", roots)
    else:
        channel = grpc.insecure_channel(f"127.0.0.1:{port}")
    message = os.urandom(1_000_000)
    assert channel.stream_unary("/shop.Files/Upload")(iter([message] * 20)) == b"20000000"
    requests: SimpleQueue[bytes | None] = SimpleQueue()
    echoes = channel.stream_stream("/shop.Files/Echo")(iter(requests.get, None), metadata=METADATA)
    downloads = channel.unary_stream("/shop.Files/Download")(message)
    for _ in range(2):  # Both streams are silent in between.
        requests.put(next(downloads))
        assert next(echoes) == message
    requests.put(None)
    assert not list(echoes)
    assert set(echoes.trailing_metadata()) == set(METADATA)
    assert (downloads.code(), downloads.details()) == (grpc.StatusCode.DATA_LOSS, "100% gone")


if __name__ == "__main__":
    {"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:])
