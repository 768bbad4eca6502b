"""The devices of a factory behind a router, their entry, and connections to them that stay open."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.bare_machines import STAND_INS
from tests.e2e.typed_machines import ALL_OPEN, Machine, until_seen

NETWORK = "192.168.1.0/24"
PLC = "192.168.1.20"
HMI = "192.168.1.21"
SPARE = "192.168.1.22"
_HOLD = """python3 -S -c '
import socket, sys, time
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60)
while True:
    connection.sendall(b"\\n")
    assert connection.recv(99)
    print("open", flush=True)
    time.sleep(0.1)
'"""


@contextmanager
def devices_behind(router: Machine, directory: Path, number: int) -> Iterator[Machine]:
    """Yields a machine that plays the devices at all three addresses. They respond with `number`."""
    # The kernel may pass bridged packets through the rules for forwarding.
    router.types("iptables -I FORWARD -i bridge -o bridge -j ACCEPT")
    # Each machine of a test needs a number of its own.
    shell = Machine(50 + number, directory / f"devices{number}", ALL_OPEN)
    with shell.running(router.namespace):
        shell.types("ip addr flush dev lan")
        for address in (PLC, HMI, SPARE):
            shell.types(f"ip addr add {address}/24 dev lan")
        shell.types(f"python3 -S {STAND_INS}/factory {number} > factory.log 2>&1 & disown")
        yield shell


def entry_file(path: str, site: str, devices: Mapping[str, Mapping[str, object]]) -> str:
    """Returns the command that writes an entry. The devices are given by name."""
    rows = [{"Name": name, **fields} for name, fields in devices.items()]
    entry = json.dumps({"Kind": "devices", "Name": site, "Devices": rows})
    return f"cat > {path} <<'END'\n{entry}\nEND"


def asked(port: int) -> str:
    """Returns the command that prints a device's line in brackets, which are empty if the call fails."""
    exchange = f"exec 3<> /dev/tcp/127.0.0.1/{port}; echo >&3; head -1 <&3"
    return f"""echo "[$(timeout 10 bash -c '{exchange}' 2> /dev/null)]"; sleep 0.2"""


class HeldCall:
    """A connection to a local port that keeps talking to its device."""

    def __init__(self, caller: Machine, port: int) -> None:
        self._caller = caller
        self._file = f"{port}.held"
        until_seen(caller, asked(port), r"\[\d+ at")
        caller.types(f"({_HOLD} {port}; echo ended) > {self._file} 2>&1 & disown")
        until_seen(caller, f"cat {self._file}", "^open")

    def assert_open(self) -> None:
        """Waits for further responses on the same connection."""
        count = len(self._caller.types(f"cat {self._file}").splitlines())
        news = until_seen(self._caller, f"tail -n +{count} {self._file}", r"(open\n){5}|ended")
        assert "ended" not in news

    def wait_for_end(self) -> None:
        until_seen(self._caller, f"tail -1 {self._file}", "ended")
