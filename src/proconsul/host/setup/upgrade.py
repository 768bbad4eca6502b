"""`setup -upgrade`: corrects what an earlier version's `setup` has written. The package runs it, too.

Version 0.1.0 put the gateway's user into the agent's group, which may read the agent's secrets. Its
Envoys used TCP ports for xDS and for the admin interface (ADR 47).
"""

from __future__ import annotations

import pwd
import re
from pathlib import Path

from proconsul.cli.command import err, out
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.host import sockets, texts, units
from proconsul.host import system as host
from proconsul.host.setup import services
from proconsul.host.stamp import Stamp
from proconsul.host.texts import GATEWAY_UNIT, GATEWAY_USER, USER
from proconsul.runtime import atomic_file


def upgrade() -> None:
    """Does nothing on a machine that is up to date. Raises `CommandError`, `OSError`."""
    host.check_system(needs_systemd=False)
    separate_users()
    config = texts.CONFIG_DIRECTORY
    if (config / texts.SOCKETS_FILE).exists() or not (stamp := Stamp.read(config)):
        return
    # Other files of settings are not read here, so their owners must not keep Envoys on TCP.
    for path in filter(Path.exists, (config, config / "tokens", config / texts.AGENT_FILE)):
        host.check_private(path)
    # Another installation of the program may not know the setting.
    if f"path={host.program()} " in units.show(texts.AGENT_UNIT, "ExecStart"):
        _move_to_sockets(has_gateway=GATEWAY in stamp.roles)
    else:
        err("==> Local users can take over this machine's Envoys until you run `proconsul setup`")


def _move_to_sockets(*, has_gateway: bool) -> None:
    """Envoys keep their connections, and use the sockets from their next start on."""
    sockets.create_directories(has_gateway=has_gateway)
    envoys = {
        texts.SIDECAR_UNIT + name: texts.sidecar_drop_in(name)
        for name in services.added_services(texts.CONFIG_DIRECTORY)
    }
    if earlier := host.read(units.drop_in(GATEWAY_UNIT)):
        envoys[GATEWAY_UNIT] = _with_sockets(earlier)
    for unit, text in {texts.AGENT_UNIT: texts.AGENT_DROP_IN, **envoys}.items():
        atomic_file.write(units.drop_in(unit), text, 0o644)
    sockets.write_setting(texts.CONFIG_DIRECTORY, None)
    host.run("systemctl", "daemon-reload")
    host.run("systemctl", "try-restart", "--no-block", texts.AGENT_UNIT)
    if envoys:
        err(
            "==> Local users can take over the running Envoys until you restart them, which cuts"
            f" their connections: systemctl try-restart {' '.join(envoys)}"
        )


def _with_sockets(drop_in: str) -> str:
    """Changes only the local addresses of the gateway, because operators were told to edit this file."""
    settings = texts.GATEWAY_RUNTIME + texts.ENVOY_SOCKETS
    for line in settings.splitlines(keepends=True):
        drop_in = drop_in.replace(line, "")
    drop_in = re.sub(r" -(http|grpc)-addr[ =]\S+", "", drop_in)
    admin = f"-admin-bind unix://{texts.admin_socket(GATEWAY_UNIT)}"
    drop_in = re.sub(r"-admin-bind[ =]\S+", admin, drop_in)
    return drop_in.replace("[Service]\n", f"[Service]\n{settings}", 1)


def separate_users() -> None:
    """Takes the gateway's user out of the agent's group. Raises `CommandError`, `OSError`."""
    try:
        shares_group = pwd.getpwnam(GATEWAY_USER).pw_gid == pwd.getpwnam(USER).pw_gid
    except KeyError:
        return
    if shares_group:
        _isolate_gateway()
    if units.show(GATEWAY_UNIT, "User") == USER:
        err(
            f"==> The gateway runs as {USER}, and can read the agent's keys. Set"
            f" User={GATEWAY_USER} with `systemctl edit {GATEWAY_UNIT}`"
        )


def _isolate_gateway() -> None:
    host.run("groupadd", "--system", "--force", GATEWAY_USER)
    if (texts.CONFIG_DIRECTORY / texts.GATEWAY_TOKEN_FILE).exists():
        host.share_gateway_token()
        # A drop-in also covers a unit that no package replaces, and outlasts a downgrade.
        drop_in = host.UNIT_DIRECTORY / f"{GATEWAY_UNIT}.service.d" / "10-isolation.conf"
        atomic_file.write(drop_in, f"[Service]\n{texts.GATEWAY_ISOLATION}", 0o644)
        if not host.runs_systemd():
            err(f"==> {texts.GATEWAY_BY_HAND}, and without -token-file")
    if host.runs_systemd():
        host.run("systemctl", "daemon-reload")
    # A running process keeps its group.
    if is_running := units.show(GATEWAY_UNIT, "ActiveState") in ("active", "activating"):
        host.run("systemctl", "stop", GATEWAY_UNIT)
    try:
        # The home was /, and usermod changes the group of the files in a home.
        host.run("usermod", f"--gid={GATEWAY_USER}", "--home=/nonexistent", GATEWAY_USER)
    finally:
        if is_running:
            host.run("systemctl", "start", "--no-block", GATEWAY_UNIT)
    out(f"==> Moved the user {GATEWAY_USER} out of the group {USER}")
