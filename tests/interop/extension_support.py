"""The programs that Envoy's extensions run or call: a Wasm module, authorizers and an OTLP receiver."""

import importlib
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

# These modules have no type stubs.
grpc = importlib.import_module("grpc")
auth = importlib.import_module("envoy.service.auth.v3.external_auth_pb2")
logs = importlib.import_module("opentelemetry.proto.collector.logs.v1.logs_service_pb2")


def teapot_module() -> bytes:
    """Returns a Proxy-Wasm module that responds with 418, and traps on TCP data."""

    def sized(data: bytes) -> bytes:
        return bytes([len(data) & 0x7F | 0x80, len(data) >> 7]) + data

    def section(number: int, items: list[bytes]) -> bytes:
        return bytes([number]) + sized(bytes([len(items)]) + b"".join(items))

    def signature(parameters: int, results: int) -> bytes:
        return b"\x60" + sized(b"\x7f" * parameters) + sized(b"\x7f" * results)

    # i32.const 418, 6 times 0, and -1; call 0; drop; i32.const 1 (pause)
    respond = b"\x41\xa2\x03" + b"\x41\x00" * 6 + b"\x41\x7f\x10\x00\x1a\x41\x01"
    functions = {
        b"proxy_abi_version_0_2_1": (signature(0, 0), b""),
        b"malloc": (signature(1, 1), b"\x41\x08"),
        b"proxy_on_context_create": (signature(2, 0), b""),
        b"proxy_on_request_headers": (signature(3, 1), respond),
        b"proxy_on_downstream_data": (signature(3, 1), b"\x00"),
    }
    exports = [sized(name) + bytes([0, index]) for index, name in enumerate(functions, 1)]
    return (
        b"\0asm\1\0\0\0"
        + section(1, [signature(8, 1), *(type_ for type_, _ in functions.values())])
        + section(2, [sized(b"env") + sized(b"proxy_send_local_response") + b"\0\0"])
        + section(3, [bytes([index + 1]) for index in range(len(functions))])
        + section(5, [b"\0\1"])
        + section(7, [sized(b"memory") + b"\2\0", *exports])
        + section(10, [sized(b"\0" + code + b"\x0b") for _, code in functions.values()])
    )


class _HttpCallee(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = teapot_module()
        self.send_response(401 if self.path == "/secret" else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Callees:
    """Both authorizers deny `/secret`: over HTTP with 401, and over gRPC with 402."""

    def __init__(self, stack: ExitStack) -> None:
        self.checks: list[Any] = []
        self.exports: list[Any] = []
        self.denies_all = False
        http = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _HttpCallee))
        threading.Thread(target=http.serve_forever, daemon=True).start()
        stack.callback(http.shutdown)
        self.http_port = http.server_port
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(2)))
        for service, method, handler in (
            ("envoy.service.auth.v3.Authorization", "Check", self._check),
            ("opentelemetry.proto.collector.logs.v1.LogsService", "Export", self._export),
        ):
            methods = {method: grpc.unary_unary_rpc_method_handler(handler)}
            server.add_generic_rpc_handlers(
                [grpc.method_handlers_generic_handler(service, methods)]
            )
        self.grpc_port: int = server.add_insecure_port("127.0.0.1:0")
        server.start()
        stack.callback(lambda: server.stop(0).wait())

    def _check(self, data: bytes, _context: object) -> Any:
        attributes = auth.CheckRequest.FromString(data).attributes
        self.checks.append(attributes)
        denial = auth.CheckResponse(status={"code": 7}, denied_response={"status": {"code": 402}})
        is_denied = self.denies_all or attributes.request.http.path == "/secret"
        return (denial if is_denied else auth.CheckResponse(status={})).SerializeToString()

    def _export(self, data: bytes, _context: object) -> bytes:
        self.exports.append(logs.ExportLogsServiceRequest.FromString(data))
        return b""
