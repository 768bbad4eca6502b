"""A laptop with OpenSSH and PuTTY but without proconsul, and a layer that gives a machine an sshd."""

import re
import shlex
from pathlib import Path

from tests.e2e.bare_machines import SLOW_S, add_layer
from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import Machine
from tests.support import peers


class Laptop(Node):
    def __init__(self, shell: Machine, hosts: str = "") -> None:
        """`hosts` has further lines for its /etc/hosts."""
        super().__init__(shell, "", "laptop", "")
        shell.empty_roots_home()
        self.run(f"echo '127.0.0.1 localhost\n{hosts}' > hosts && mount --bind hosts /etc/hosts")
        self.run(f"dpkg-deb -x {peers.debian_packages()}/putty/putty-tools_*.deb putty")
        self.run(
            "export PATH=/usr/bin:$PWD/putty/usr/bin HOME=/root; unset SSH_AUTH_SOCK; mkdir /root/.ssh;"
            " ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519;"
            " printf '%s\\n' 'StrictHostKeyChecking accept-new' 'BatchMode yes' > /root/.ssh/config"
        )
        self.key = self.run("cat /root/.ssh/id_ed25519.pub")

    def open_terminal(self, name: str, command: str) -> None:
        """Starts a command whose input stays open. Its process group is in the variable `name`."""
        self.run(
            f"rm -f {name}.*; mkfifo {name}.in; touch {name}.log;"
            f" {{ {command}; echo ended with $?; }} <> {name}.in &> {name}.log & {name}=$!; disown"
        )

    def close_terminal(self, name: str) -> None:
        self.run(f"kill -- -${name}; while pgrep -g ${name} -r RSD; do sleep 0.1; done")

    def refused(self, command: str) -> str:
        output, status = self.shell.tries(f"{{ {command}; }} < /dev/null", SLOW_S)
        assert status, f"{command}: {output}"
        return output

    def host_key_at(self, host: str, port: int) -> str:
        """Returns the fingerprint that the server shows."""
        return fingerprint_in(self.until(f"ssh-keyscan -p {port} {host} | ssh-keygen -lf -"))


def fingerprint_in(output: str) -> str:
    (found,) = re.findall(r"SHA256:[\w+/]+", output)
    return str(found)


def save(machine: Node, name: str, text: str) -> None:
    machine.run(f"echo {shlex.quote(text)} > {name}")


def layers_with_sshd(directory: Path, packages: Path) -> tuple[Path, Path]:
    """Returns the layers of a machine that has proconsul and OpenSSH's server."""
    installed = packages / "installed/upper"
    add_layer(
        directory,
        "DEBIAN_FRONTEND=noninteractive apt-get install -y /mnt/*.deb",
        f"{peers.debian_packages()}/shop:/mnt:ro",
        root=Path(f"{installed}:{peers.debian_root()}"),
    )
    return directory / "upper", installed
