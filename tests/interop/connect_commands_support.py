"""An agent with proxies that the `connect` commands run, and applications behind them."""

import contextlib
import socket
import socketserver
import subprocess
import threading
from collections.abc import Callable
from typing import Any

from proconsul.dev.ports import free_port
from tests.interop.agent_support import OURS, AgentProcess, until
from tests.interop.envoy_support import envoy_binary


class Machine(contextlib.ExitStack):
    """Everything listens on the agent's address, and ends with the `with` block."""

    def __init__(self, agent: AgentProcess) -> None:
        super().__init__()
        self.agent = agent
        self.host = agent.address

    def port(self) -> int:
        return free_port(self.host)

    def application(self, handler: Callable[..., Any]) -> int:
        server = self.enter_context(socketserver.ThreadingTCPServer((self.host, 0), handler))
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        self.callback(server.shutdown)
        return int(server.server_address[1])

    def register(self, name: str, port: int, **proxy: Any) -> int:
        """Registers a service with a sidecar, and returns the sidecar's port."""
        sidecar = {"Proxy": {"LocalServiceAddress": self.host, **proxy}}
        service = {"Name": name, "Address": self.host, "Port": port}
        self.agent.put(
            "/v1/agent/service/register", service | {"Connect": {"SidecarService": sidecar}}
        )
        return int(self.agent.get(f"/v1/agent/service/{name}-sidecar-proxy")["Port"])

    def upstream(self, name: str, port: int, **more: str) -> dict[str, Any]:
        return {
            "DestinationName": name,
            "LocalBindAddress": self.host,
            "LocalBindPort": port,
            **more,
        }

    def run(
        self, command: str, *flags: str, program: tuple[str, ...] = OURS
    ) -> subprocess.Popen[bytes]:
        argv = [*program, "connect", command, f"-http-addr={self.host}:8500", *flags]
        if command == "envoy":
            argv += [f"-admin-bind={self.host}:{self.port()}", f"-envoy-binary={envoy_binary()}"]
            argv += ["--", "--concurrency", "1", "-l", "warn"]
        process = self.enter_context(subprocess.Popen(argv))
        self.callback(process.kill)
        return process

    def dial(self, port: int) -> socket.socket:
        return self.enter_context(socket.create_connection((self.host, port), 30))

    def connected(self, port: int) -> socket.socket:
        """Returns a connection that reaches an `echo` application, as soon as there is one."""

        def attempt() -> socket.socket:
            connection = self.dial(port)
            assert echoes(connection)
            return connection

        return until(attempt, interval_s=0.1)


def echo(connection: socket.socket, *_: Any) -> None:
    with contextlib.suppress(OSError):
        while data := connection.recv(65536):
            connection.sendall(data)
        connection.sendall(b"bye")


def echoes(connection: socket.socket) -> bool:
    try:
        connection.sendall(b"?")
        return connection.recv(1) == b"?"
    except TimeoutError:
        raise
    except OSError:
        return False
