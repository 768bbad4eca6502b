"""A small web server with the habits of a PLC or a camera, and the certificates that such devices have."""

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple, override
from urllib.parse import parse_qsl, urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

HEADER_BYTES_MAX = 1024


class DeviceCertificate(NamedTuple):
    file: str
    """It has the key, too."""
    pin: str

    def context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.file)
        return context


def self_signed(
    folder: Path, *, days_left: int = 1, key: ec.EllipticCurvePrivateKey | None = None
) -> DeviceCertificate:
    """Returns a certificate that has only a common name."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=127.0.0.1")
    end = datetime.now(UTC) + timedelta(days=days_left)
    certificate = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), end - timedelta(days=9), end
    ).sign(key, hashes.SHA256())
    pin = certificate.fingerprint(hashes.SHA256()).hex()
    file = folder / f"{pin}.pem"
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.write_bytes(certificate.public_bytes(Encoding.PEM) + private)
    return DeviceCertificate(str(file), pin)


class _Pages(BaseHTTPRequestHandler):
    """Responds with the request's headers as the body, and with the query's parameters as headers.

    `/strict` first checks the request, as devices do. `/slow` takes its time.
    """

    protocol_version = "HTTP/1.1"
    server: FakeDevice

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        status = self._strict_status() if url.path == "/strict" else 200
        if status == 200 and self.headers["Upgrade"]:
            self._echo_frames()
            return
        time.sleep(0.2 if url.path == "/slow" else 0)
        body = "".join(f"{name}: {value}\n" for name, value in self.headers.items()).encode()
        self.send_response_only(status)
        for name, value in (*parse_qsl(url.query), ("Content-Length", str(len(body)))):
            self.send_header(name, value)
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def _strict_status(self) -> int:
        if sum(len(name + value) for name, value in self.headers.items()) > HEADER_BYTES_MAX:
            return 431
        if self.headers["Host"] != self.server.authority:
            return 400
        own = f"{self.server.scheme}://{self.server.authority}"
        is_own_page = self.headers.get("Referer", f"{own}/").startswith(f"{own}/")
        return 200 if is_own_page and self.headers.get("Origin", own) == own else 403

    def _echo_frames(self) -> None:
        self.wfile.write(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        self.wfile.write(self.rfile.readline())
        self.close_connection = True

    @override
    def log_message(self, format: str, *args: Any) -> None:
        pass


class FakeDevice(ThreadingHTTPServer):
    """A test may replace `tls` while the device runs."""

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), _Pages)
        self.tls = tls
        self.scheme = "https" if tls else "http"
        name = f"[{host}]" if ":" in host else host
        self.address = f"{name}:{self.server_port}"
        self.authority = name if port in (80, 443) else self.address
        """The `Host` that it demands."""

    @override
    def finish_request(self, request: Any, client_address: Any) -> None:
        with (
            suppress(OSError),
            self.tls.wrap_socket(request, server_side=True) if self.tls else request as stream,
        ):
            super().finish_request(stream, client_address)


@contextmanager
def fake_device(
    host: str = "127.0.0.1", port: int = 0, tls: ssl.SSLContext | None = None
) -> Iterator[FakeDevice]:
    with FakeDevice(host, port, tls) as device:
        threading.Thread(target=device.serve_forever, args=(0.02,), daemon=True).start()
        yield device
        device.shutdown()
