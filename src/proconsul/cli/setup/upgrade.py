"""`setup -upgrade`: corrects what an earlier version's `setup` has written. The package runs it, too.

Version 0.1.0 put the gateway's user into the agent's group, which may read the agent's secrets.
"""

from __future__ import annotations

import pwd

from proconsul.cli.command import err, out
from proconsul.cli.setup import host, texts
from proconsul.cli.setup.texts import GATEWAY_UNIT, GATEWAY_USER, USER
from proconsul.runtime import atomic_file


def upgrade() -> None:
    """Does nothing on a machine that is up to date. Raises `CommandError`, `OSError`."""
    host.check_system(needs_systemd=False)
    try:
        shares_group = pwd.getpwnam(GATEWAY_USER).pw_gid == pwd.getpwnam(USER).pw_gid
    except KeyError:
        return
    if shares_group:
        _isolate_gateway()
    if _gateway_property("User") == USER:
        err(
            f"==> The gateway runs as {USER}, and can read the agent's keys. Let it reach the agent by"
            f" TCP, and set User={GATEWAY_USER} with `systemctl edit {GATEWAY_UNIT}`"
        )


def _gateway_property(name: str) -> str:
    if not host.runs_systemd():
        return ""
    return host.run("systemctl", "show", "--value", f"--property={name}", GATEWAY_UNIT)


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
    if is_running := _gateway_property("ActiveState") in ("active", "activating"):
        host.run("systemctl", "stop", GATEWAY_UNIT)
    try:
        # The home was /, and usermod changes the group of the files in a home.
        host.run("usermod", f"--gid={GATEWAY_USER}", "--home=/nonexistent", GATEWAY_USER)
    finally:
        if is_running:
            host.run("systemctl", "start", "--no-block", GATEWAY_UNIT)
    out(f"==> Moved the user {GATEWAY_USER} out of the group {USER}")
