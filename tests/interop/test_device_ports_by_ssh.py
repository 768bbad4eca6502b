"""The port that OpenSSH names at an entrance selects that of a device behind a real Envoy."""

import socketserver
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import override

import pytest

from proconsul.dev.waiting import until
from tests.support.entrance_site import LOOPBACK, START_S, entrance_site

pytestmark = [pytest.mark.peer, pytest.mark.ci]


class _OwnPort(socketserver.StreamRequestHandler):
    """Speaks first, like VNC."""

    @override
    def handle(self) -> None:
        self.wfile.write(b"%d" % self.connection.getsockname()[1])


def _listen(stack: ExitStack) -> int:
    server = stack.enter_context(socketserver.TCPServer((LOOPBACK, 0), _OwnPort))
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_address[1]


def test_a_device_with_several_ports_is_reached_at_the_named_one_or_not_at_all(
    tmp_path: Path,
) -> None:
    with ExitStack() as stack:
        first, further, undeclared = (_listen(stack) for _ in range(3))
        site = stack.enter_context(entrance_site(tmp_path))
        site.add_person("carl")
        site.add_service("hmi", first, external_host=LOOPBACK, external_further_ports=[further])
        site.add_service("plc", first, external_host=LOOPBACK)
        site.client.intention.create(source_name="contractor", destination_name="*", action="allow")

        def ssh(name: str, port: int) -> str:
            command = site.ssh("carl", "-W", f"{name}.hub:{port}")
            done = subprocess.run(command, input="", text=True, capture_output=True, check=False)
            return done.stdout or done.stderr

        until(lambda: ssh("hmi", further), "", START_S, accept=str(further).__eq__)
        assert ssh("hmi", first) == str(first)
        assert f"but only: {first}, {further}" in ssh("hmi", undeclared)
        until(lambda: ssh("plc", undeclared), "", START_S, accept=str(first).__eq__)
