"""What `setup` needs from the operating system: name, address, directories, the user and systemd."""

import fcntl
import os
import pwd
import re
import shlex
import shutil
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path

from proconsul.host.privileges import as_user
from proconsul.host.progress import Progress
from proconsul.runtime import regular_file
from proconsul.util.command_errors import CommandError, os_reason
from proconsul.util.defaults import BACKUP_DIRECTORY, MANAGEMENT_TOKEN_FILE
lazy from proconsul.config import sockaddr
lazy from proconsul.host import unit_access
lazy from proconsul.host.texts import (
    CONFIG_DIRECTORY,
    DATA_DIRECTORY,
    ENVOY_GROUP,
    GATEWAY_TOKEN_FILE,
    GATEWAY_USER,
    SSH_DATA_DIRECTORY,
    SSH_USER,
    USER,
)
lazy from proconsul.util.address import Address, host_port

UNIT_DIRECTORY = Path("/etc/systemd/system")
PACKAGED_UNIT_DIRECTORY = Path("/usr/lib/systemd/system")


def default_name() -> str:
    """Returns the first label of the host name."""
    return socket.gethostname().partition(".")[0].lower()


def default_address(interfaces: list[sockaddr.Interface]) -> str:
    """Returns the private IPv4 address, preferring the interface of the default route.

    Raises `CommandError` if there is none, or more than one.
    """
    usable = [
        row for row in interfaces if not (row.address.is_loopback or row.address.is_link_local)
    ]
    routed = [row for row in usable if row.has_default_route]
    # Beside a public default route, a private address may be that of a bridge for containers.
    found = sockaddr.private_ipv4(routed or usable)
    if len(found) != 1:
        known = ", ".join(str(row.address) for row in usable) or "only loopback"
        raise CommandError(
            f"Choose the address at which other agents reach this machine with -address. It has {known}"
        )
    return found[0]


def following_template(address: str, interfaces: list[sockaddr.Interface]) -> str:
    """Returns a template for this address, or for the one that its interface has instead after a boot.

    Only the first IPv4 address of an interface has a clear successor. Any other is returned as it is.
    """
    first: dict[str, str] = {}
    for row in interfaces:
        if row.address.version == 4 and not (row.address.is_loopback or row.address.is_link_local):
            first.setdefault(row.name, str(row.address))
    name = next((name for name in first if first[name] == address), "")
    if not re.fullmatch(r"[\w.-]+", name):
        return address
    present = f"GetAllInterfaces | include `network` `{address}/32` | attr `address`"
    successor = (
        f"GetAllInterfaces | include `name` `^{name}$` | include `type` `IPv4` | exclude"
        " `rfc` `3927` | attr `address`"
    )
    return f"{{{{ with {present} }}}}{{{{ . }}}}{{{{ else }}}}{{{{ {successor} }}}}{{{{ end }}}}"


def read(path: Path) -> str:
    """Returns the content of a file, or "" if it is missing."""
    return regular_file.read_text(path) if path.exists() else ""


def program() -> str:
    """Returns the path of this command. Links are not resolved, because an upgrade changes them."""
    if Path(sys.argv[0]).name == "proconsul":
        return os.path.abspath(sys.argv[0])
    return os.path.abspath(shutil.which("proconsul") or Path(sys.executable).with_name("proconsul"))


def runs_systemd() -> bool:
    return Path("/run/systemd/system").is_dir()  # as in sd_booted(3)


def check_system(*, needs_systemd: bool) -> None:
    """Raises `CommandError` if a service cannot be installed here."""
    if os.geteuid() != 0:
        raise CommandError(
            f"Only root can write {CONFIG_DIRECTORY}: use sudo, or name another directory with -dir"
        )
    if needs_systemd and not runs_systemd():
        raise CommandError(
            "systemd does not run on this machine: add -no-start or -dir DIRECTORY, and run the"
            " commands that are printed"
        )
    unit_access.check_installation(program())


def check_port(
    address: Address, remedy: str = "If an agent or a gateway runs here, stop it first"
) -> None:
    """Raises `CommandError` if another program listens at the TCP address."""
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    try:
        socket.create_server(address, family=family).close()
    except OSError as error:
        raise CommandError(
            f"Cannot listen at {host_port(address)}: {os_reason(error)}. {remedy}"
        ) from None


@contextmanager
def locked(directory: Path, report: Progress = lambda _: None) -> Iterator[None]:
    """Creates the directory, and waits until no other run uses it. New ones that stay empty are removed."""
    while True:
        created = [path for path in (directory, *directory.parents) if not path.exists()]
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                report(f"==> Waiting for another command that writes {directory}")
                fcntl.flock(descriptor, fcntl.LOCK_EX)
                if not os.fstat(descriptor).st_nlink:
                    continue  # The other run has removed it.
            try:
                yield
                return
            finally:
                with suppress(OSError):
                    for path in created:
                        path.rmdir()
        finally:
            os.close(descriptor)


def check_private(path: Path) -> None:
    """Raises `CommandError` if another user can change the file, or plant one in the directory."""
    found = path.stat()
    others_write = (
        stat.S_IWOTH if found.st_gid in (0, os.getegid()) else stat.S_IWOTH | stat.S_IWGRP
    )
    if {found.st_uid, path.lstat().st_uid} - {0, os.geteuid()} or found.st_mode & others_write:
        raise CommandError(
            f"Another user can change {path}. Check its content, and {_make_private_advice(path)}"
        )


def _make_private_advice(path: Path) -> str:
    """The agent must still read its settings afterwards, but not the management token."""
    if not path.is_relative_to(CONFIG_DIRECTORY):
        return "run the command as its owner, or make it yours with chown and chmod go-w"
    quoted = shlex.quote(str(path))
    if not path.is_dir():
        return f"run `chown root:{USER} {quoted} && chmod 640 {quoted}`"
    command = f"chown -R root {quoted} && chmod -R g+rX,go-w {quoted}"
    if (token := CONFIG_DIRECTORY / MANAGEMENT_TOKEN_FILE).exists() and not token.is_symlink():
        command += f" && chmod 600 {token}"
    return f"run `{command}`"


def check_directories(config: Path, directory: Path | None) -> None:
    """Raises `CommandError` if another user controls a file of settings, or a part of `-dir`."""
    of_option = (directory, directory / "data") if directory else ()
    for path in (*of_option, config, config / "tokens"):
        if os.path.lexists(path):
            check_private(path)
    for path in sorted((*config.glob("*.hcl"), *config.glob("*.json"))):
        if path.is_file():
            check_private(path.resolve())


def _add_user(name: str, *options: str) -> None:
    try:
        pwd.getpwnam(name)
    except KeyError:
        run("useradd", "--system", *options, "--shell=/usr/sbin/nologin", name)


def create_users(*, has_gateway: bool) -> None:
    """Creates the users of the services. The agent's owns the data and can only read the configuration."""
    _add_user(USER, "--user-group", f"--home-dir={DATA_DIRECTORY}")
    if has_gateway:
        _add_user(GATEWAY_USER, "--user-group", "--home-dir=/nonexistent")
    user = pwd.getpwnam(USER)
    os.chown(CONFIG_DIRECTORY, 0, user.pw_gid)
    CONFIG_DIRECTORY.chmod(0o2750)  # New files inherit the group.
    os.chown(DATA_DIRECTORY, user.pw_uid, user.pw_gid)
    if not (backups := Path(BACKUP_DIRECTORY)).exists():
        backups.mkdir(mode=0o700, parents=True)
        os.chown(backups, user.pw_uid, user.pw_gid)


def create_ssh_user() -> None:
    """Creates the user of the SSH entrance and its directory. It may connect to the agent's sockets."""
    _add_user(SSH_USER, "--user-group", "--home-dir=/nonexistent")
    run("usermod", "--append", f"--groups={ENVOY_GROUP}", SSH_USER)
    SSH_DATA_DIRECTORY.mkdir(mode=0o700, exist_ok=True)
    shutil.chown(SSH_DATA_DIRECTORY, SSH_USER, SSH_USER)


def share_gateway_token() -> None:
    """Lets the gateway's group read its token, which is the only file that it needs."""
    shutil.chown(CONFIG_DIRECTORY / GATEWAY_TOKEN_FILE, group=GATEWAY_USER)


def agent_user() -> pwd.struct_passwd:
    """Returns the user of the system's agent. Raises `CommandError`."""
    try:
        return pwd.getpwnam(USER)
    except KeyError:
        raise CommandError(
            f"There is no user {USER}: create it, and make it the owner of {DATA_DIRECTORY}"
        ) from None


def as_owner(directory: Path | None) -> AbstractContextManager[None]:
    """Acts as the owner of the data directory: the service's user, unless `-dir` names a directory."""
    if directory:
        return nullcontext()
    user = agent_user()
    return as_user(user.pw_uid, user.pw_gid)


def run(*command: str, stdin: str = "") -> str:
    """Runs a program of the system, and returns its output. Raises `CommandError`, `OSError`."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode:
        raise CommandError(
            f"{' '.join(command)} failed: {done.stderr.strip()}\nCorrect this, and repeat the command"
        )
    return done.stdout.strip()
