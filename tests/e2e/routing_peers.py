"""Programs for `routing_site.py`: `python routing_peers.py DIRECTORY HTTP_PORT HTTPS_PORT SDS_PORT`.

They are an application that misbehaves on request, a web server for `keys.json`, and an SDS server.
The latter two use `cert.pem` and `key.pem`. All files are in DIRECTORY.
"""

import os
import ssl
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import grpc
from envoy.extensions.transport_sockets.tls.v3.secret_pb2 import Secret
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse

_calls: Counter[str] = Counter()


class Server(ThreadingHTTPServer):
    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(OSError):  # Envoy resets connections, and a traceback in a log fails the test
            super().finish_request(request, client_address)


class Application(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        _calls[self.path] += 1
        if self.headers["Upgrade"]:
            self.wfile.write(
                b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
            )
            self.wfile.writelines(self.rfile)
        elif "hangs" in self.path:
            self.rfile.read()
        else:
            self.send_response(500 if "fails-once" in self.path and _calls[self.path] == 1 else 200)
            self.send_header("Content-Length", "0")
            self.end_headers()


def _secrets(requests: Iterator[bytes], _context: object) -> Iterator[bytes]:
    for request in map(DiscoveryRequest.FromString, requests):
        if not request.response_nonce:
            secret = Secret(name=request.resource_names[0])
            secret.tls_certificate.certificate_chain.inline_string = Path("cert.pem").read_text()
            secret.tls_certificate.private_key.inline_string = Path("key.pem").read_text()
            response = DiscoveryResponse(version_info="1", nonce="1", type_url=request.type_url)
            response.resources.add().Pack(secret)
            yield response.SerializeToString()


def sds_server(port: int) -> grpc.Server:
    """Starts a server whose only certificate is `cert.pem` in the working directory, with `key.pem`."""
    methods = {"StreamSecrets": grpc.stream_stream_rpc_method_handler(_secrets)}
    service = grpc.method_handlers_generic_handler(
        "envoy.service.secret.v3.SecretDiscoveryService", methods
    )
    sds = grpc.server(ThreadPoolExecutor(8), [service])
    sds.add_insecure_port(f"127.0.0.1:{port}")
    sds.start()
    return sds


def serve(http_port: int, https_port: int, sds_port: int) -> None:
    _sds = sds_server(sds_port)  # It stops when it is freed.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("cert.pem", "key.pem")
    files = Server(("127.0.0.1", https_port), SimpleHTTPRequestHandler)
    files.socket = context.wrap_socket(files.socket, server_side=True)
    threading.Thread(target=files.serve_forever, daemon=True).start()
    Server(("127.0.0.1", http_port), Application).serve_forever()


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    serve(*map(int, sys.argv[2:]))
