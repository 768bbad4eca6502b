"""Starts, stops and queries systemd units. Each function may raise `CommandError` and `OSError`."""

from pathlib import Path

from proconsul.host import system as host


def drop_in(unit: str) -> Path:
    """Returns the file for our settings. It sorts before override.conf, so `systemctl edit` wins."""
    return host.UNIT_DIRECTORY / f"{unit}.service.d" / "10-setup.conf"


def disable(unit: str) -> None:
    """Stops and disables a unit, and makes systemd forget its failure."""
    host.run("systemctl", "disable", "--now", unit)
    if state(unit) == "failed":
        host.run("systemctl", "reset-failed", unit)


def start(*units: str) -> None:
    """Enables and starts units, and does not wait for them."""
    host.run("systemctl", "enable", "--now", "--no-block", *units)


def is_enabled(unit: str) -> bool:
    """Returns True if the unit starts at each boot."""
    return show(unit, "UnitFileState") == "enabled"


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
