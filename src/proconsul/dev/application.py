"""The program behind the services of a world: `python application.py NAME ADDRESS PORT`, or `NAME SOCKET`.

It answers every HTTP request with its name and the request, as JSON. To the mesh it is a TCP service, unless
a setting says otherwise. It imports only the standard library, so that it starts quickly. The headers
`x-respond-status` and `x-respond-after-ms` ask it for an error or a delay, and
`x-respond-header` for a header.
"""

import contextlib
import http.client
import json
import socket
import sys
import threading
import time


def serve(name: str, address: tuple[str, int] | str) -> None:
    """Answers until the process ends. Connections stay open between requests."""
    family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
    with socket.create_server(address, family=family) as listener:
        while True:
            threading.Thread(
                target=_respond, args=(name, listener.accept()[0]), daemon=True
            ).start()


def _respond(name: str, connection: socket.socket) -> None:
    with contextlib.suppress(OSError, ValueError), connection, connection.makefile("rb") as reader:
        while line := reader.readline(8192):
            _, path, _ = line.decode().split()
            headers = {key.lower(): text for key, text in http.client.parse_headers(reader).items()}
            body = reader.read(int(headers.get("content-length", 0))).decode()
            echo = json.dumps({"name": name, "path": path, "headers": headers, "body": body})
            if delay_ms := int(headers.get("x-respond-after-ms", 0)):
                time.sleep(delay_ms / 1000)
            status = http.HTTPStatus(int(headers.get("x-respond-status", 200)))
            extra = f"{asked}: 1\r\n" if (asked := headers.get("x-respond-header")) else ""
            respond = f"HTTP/1.1 {status} {status.phrase}\r\n{extra}Content-Length: {len(echo)}\r\n\r\n{echo}"
            connection.sendall(respond.encode())


if __name__ == "__main__":
    serve(sys.argv[1], (sys.argv[2], int(sys.argv[3])) if sys.argv[3:] else sys.argv[2])
