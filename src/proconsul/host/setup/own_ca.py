"""`setup -server`: writes a CA and all files for the agents of a datacenter, to be copied to their machines.

It changes or replaces existing files only on request, so it can be run again, for example to add a
machine. It starts nothing and needs no agent.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Sequence
from pathlib import Path

from proconsul.cli.command import err, out
from proconsul.config.goflags import Parsed
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.setup.credentials import new_token
from proconsul.host.texts import Datacenter, Machine
from proconsul.pki import certs
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.util.command_errors import CommandError

_LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_THIS_MACHINE = "{{ GetPrivateIP }}"


class _Files:
    """Writes missing files, and prints what it did with each."""

    def __init__(self, *, replace: bool) -> None:
        self._replace = replace

    def secret(self, path: Path, make: Callable[[], str]) -> str:
        """Returns the content of a file, which is created if it is missing but never replaced."""
        if path.exists():
            if text := path.read_text(encoding="utf-8").strip():
                return text
            raise CommandError(f"{path} is empty: restore it, or delete it to get a new one")
        text = make()
        self._write(path, text + "\n", secret=True)
        return text

    def text(self, path: Path, text: str, *, secret: bool = False) -> None:
        """Writes a file that depends on the options. If it has changed, only -force replaces it."""
        if not path.exists():
            self._write(path, text, secret=secret)
        elif path.read_text(encoding="utf-8") == text:
            return
        elif self._replace:
            path.unlink()
            self._write(path, text, secret=secret)
        else:
            out(f"==> Kept {path}, which differs from what these options give (see -force)")

    def pair(self, certificate: Path, key: Path, make: Callable[[], tuple[bytes, bytes]]) -> None:
        """Writes a certificate and its key if they are missing. They are never replaced."""
        if certificate.exists() and key.exists():
            return
        for path, other in ((certificate, key), (key, certificate)):
            if path.exists():
                raise CommandError(
                    f"{path} exists without {other}: restore the missing file, or delete both"
                )
        made = make()
        self._write(key, made[1].decode(), secret=True)
        self._write(certificate, made[0].decode(), secret=False)

    @staticmethod
    def _write(path: Path, text: str, *, secret: bool) -> None:
        certs.write_new(path, text.encode(), secret=secret)
        out(f"==> Saved {path}")


def write_files(parsed: Parsed) -> None:
    """Writes the files. Raises `CommandError`, `OSError`."""
    datacenter = parsed["datacenter"]
    machines = _machines(parsed["server"], parsed["client"])
    directory = Path(parsed["output"] or datacenter)
    files = _Files(replace=parsed["force"])
    program = host.program()
    if problem := host.program_problem(program):
        err(f"==> {problem}, or correct ExecStart in proconsul.service.")
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    host.check_private(directory)
    _write_authority(files, directory, machines)
    for machine in machines:
        _write_machine(files, directory, machine, machines, datacenter, program)
    out(
        f"\nCopy what each machine's directory in {directory}/ holds to {texts.CONFIG_DIRECTORY} there."
    )
    out(
        "Keep the keys and tokens beside these directories secret: they give access to the whole datacenter."
    )


def _machines(servers: Sequence[str], clients: Sequence[str]) -> list[Machine]:
    if not servers:
        if clients:
            raise CommandError("-client needs the servers, too: give -server NAME=ADDRESS for each")
        return [Machine(host.default_name(), _THIS_MACHINE, is_server=True)]
    machines = [_machine(text, is_server=True) for text in servers]
    machines += [_machine(text, is_server=False) for text in clients]
    for what in ("name", "address"):
        values = [getattr(machine, what) for machine in machines]
        twice = next((value for value in values if values.count(value) > 1), None)
        if twice:
            raise CommandError(f"Two machines have the {what} {twice}")
    if len(servers) % 2 == 0:
        err(
            f"==> {len(servers)} servers survive no more failures than {len(servers) - 1}; use 3 or 5"
        )
    return machines


def _machine(text: str, *, is_server: bool) -> Machine:
    name, _, address = text.partition("=")
    flag = "-server" if is_server else "-client"
    if not _LABEL.fullmatch(name):
        raise CommandError(
            f'{flag} "{text}": the name may have letters, digits and - only, as in s1=10.0.0.1'
        )
    try:
        return Machine(name, str(ipaddress.ip_address(address)), is_server)
    except ValueError:
        raise CommandError(f'{flag} "{text}" lacks an IP address, as in s1=10.0.0.1') from None


def _write_authority(files: _Files, directory: Path, machines: Sequence[Machine]) -> None:
    """Writes the CA. Its key is needed only while certificates are missing."""
    certificate = directory / "ca.pem"
    key = directory / "ca-key.pem"
    if certificate.exists() and not key.exists():
        lacking = [m.name for m in machines if not _certificate(directory, m).exists()]
        if not lacking:
            return
        raise CommandError(f"{key} is needed to create the certificate of {', '.join(lacking)}")

    def make() -> tuple[bytes, bytes]:
        pair = certs.create_ca()
        return pair.certificate, pair.key

    files.pair(certificate, key, make)


def _certificate(directory: Path, machine: Machine) -> Path:
    name = "server.pem" if machine.is_server else "client.pem"
    return directory / machine.name / "tls" / name


def _write_machine(
    files: _Files,
    directory: Path,
    machine: Machine,
    machines: Sequence[Machine],
    datacenter: str,
    program: str,
) -> None:
    own = directory / machine.name
    for path in (own, own / "tls", own / "systemd"):
        path.mkdir(mode=0o700, exist_ok=True)
    authority = directory / "ca.pem"

    def make() -> tuple[bytes, bytes]:
        role = certs.CertificateRole.SERVER if machine.is_server else certs.CertificateRole.CLIENT
        ca = certs.KeyPair(authority.read_bytes(), (directory / "ca-key.pem").read_bytes())
        node = machine.name if machine.is_server else ""
        try:
            pair = certs.create_certificate(ca, role, datacenter=datacenter, node=node)
        except certs.SigningError as error:
            raise CommandError(str(error)) from None
        return pair.certificate, pair.key

    certificate = _certificate(directory, machine)
    files.pair(certificate, certificate.with_name(f"{certificate.stem}-key.pem"), make)
    files.text(own / "tls" / "ca.pem", authority.read_text(encoding="utf-8"))
    gossip_key = files.secret(directory / "gossip.key", new_gossip_key)
    # Names of machines have no dots, so these files cannot collide.
    stems = {
        "agent": machine.name,
        "agent_recovery": f"{machine.name}.recovery",
        "dns": "agents.dns",
    }
    tokens = {
        kind: files.secret(directory / f"{stem}.token", new_token) for kind, stem in stems.items()
    }
    servers = [other for other in machines if other.is_server]
    others = [server.address for server in servers if server != machine]
    settings = Datacenter(datacenter, datacenter, others, len(servers), has_own_ca=True)
    files.text(own / "agent.hcl", texts.agent_config(machine, settings))
    files.text(own / "secrets.hcl", texts.secrets_config(gossip_key, tokens), secret=True)
    files.text(own / "systemd" / "proconsul.service", texts.agent_unit(program))
