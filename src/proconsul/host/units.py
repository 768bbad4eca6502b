"""Installs and removes systemd units. Each function may raise `CommandError` and `OSError`."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from proconsul.cli.command import out
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError


def drop_in(unit: str) -> Path:
    """Returns the file for our settings. It sorts before override.conf, so `systemctl edit` wins."""
    return host.UNIT_DIRECTORY / f"{unit}.service.d" / "10-setup.conf"


def install(unit: str, settings: str = "") -> None:
    """Writes a unit unless a package has it, and its drop-in. It stops a unit whose drop-in changes."""
    if not host.UNIT_DIRECTORY.is_dir():
        return
    name = "".join(unit.partition("@")[:2])
    text = texts.units(host.program())[name]
    own = host.UNIT_DIRECTORY / f"{name}.service"
    if own.is_symlink():
        raise CommandError(
            f"The unit {name} is masked or linked: remove {own}, and repeat the command"
        )
    if own.exists() and host.read(own) != text:
        saved = own.rename(own.with_suffix(".service.previous"))
        out(
            f"==> Replaced the unit {name}. If you had edited it, see {saved}, and use `systemctl edit`"
        )
    if host.read(host.PACKAGED_UNIT_DIRECTORY / own.name) == text:
        own.unlink(missing_ok=True)  # It would hide the changes of later packages.
    else:
        atomic_file.write(own, text, 0o644)
    if settings and host.read(drop_in(unit)) != settings:
        stop(unit)
        atomic_file.write(drop_in(unit), settings, 0o644)


def remove(unit: str) -> None:
    """Stops and disables a unit that has our drop-in, and deletes that. An operator's drop-ins stay."""
    if not drop_in(unit).exists():
        return
    if host.runs_systemd():
        host.run("systemctl", "disable", "--now", unit)
        if state(unit) == "failed":
            host.run("systemctl", "reset-failed", unit)
    drop_in(unit).unlink()
    with suppress(OSError):
        drop_in(unit).parent.rmdir()


def start(*units: str) -> None:
    """Enables and starts units, and does not wait for them."""
    host.run("systemctl", "enable", "--now", "--no-block", *units)


def stop(unit: str) -> None:
    """Returns when the unit has stopped."""
    if state(unit) not in ("", "inactive", "failed"):
        host.run("systemctl", "stop", unit)


def state(unit: str) -> str:
    """Returns the unit's state, such as "active", or "" without systemd."""
    return show(unit, "ActiveState")


def show(unit: str, name: str) -> str:
    """Returns a property of the unit, or "" without systemd."""
    if not host.runs_systemd():
        return ""
    return host.run("systemctl", "show", "--value", f"--property={name}", unit)
