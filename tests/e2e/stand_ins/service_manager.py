"""Stands in for `systemctl` where there is no systemd: runs the unit's program as the unit's user."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from string import Template

UNITS = Path("/etc/systemd/system")
RUN = Path("/run")


def _unit(name: str) -> dict[str, str]:
    lines = (UNITS / f"{name}.service").read_text(encoding="utf-8").splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line and line[0] != "#")


def _environment(unit: dict[str, str]) -> dict[str, str]:
    if "EnvironmentFile" not in unit:
        return {}
    lines = Path(unit["EnvironmentFile"]).read_text(encoding="utf-8").splitlines()
    return dict(line.split("=", 1) for line in lines)


def _start(name: str, *, wait: bool) -> None:
    unit = _unit(name)
    user, group = unit["User"], unit.get("Group", unit["User"])
    state = Path("/var/lib", unit.get("StateDirectory", ""))
    if not state.exists():
        state.mkdir(mode=int(unit["StateDirectoryMode"], 8))
        subprocess.run(["chown", f"{user}:{user}", state], check=True)
    environment = {"PATH": "/usr/bin:/bin", **_environment(unit)}
    path = RUN / f"{name}.notify"
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ready:
        ready.bind(str(path))
        path.chmod(0o666)
        limits = ["--no-new-privs", "--bounding-set=-all", "--inh-caps=-all"]
        command = Template(unit["ExecStart"]).substitute(environment).split()
        process = subprocess.Popen(
            ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", *limits, *command],
            env={**environment, "NOTIFY_SOCKET": str(path)},
            cwd="/",
            umask=int(unit.get("UMask", "022"), 8),
            stdin=subprocess.DEVNULL,
            stdout=(RUN / f"{name}.log").open("ab"),
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        (RUN / f"{name}.pid").write_text(str(process.pid))
        if wait:
            ready.settimeout(60)
            assert ready.recv(100) == b"READY=1"


def _stop(name: str) -> None:
    process = int((RUN / f"{name}.pid").read_text())
    if _runs(process):
        os.kill(process, signal.SIGTERM)
    while _runs(process):
        time.sleep(0.05)


def _runs(process: int) -> bool:
    try:
        return ") Z " not in Path(f"/proc/{process}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def main(arguments: list[str]) -> None:
    match arguments:
        case ["daemon-reload"]:
            pass
        case ["enable", "--now", "--no-block", name]:
            pid = RUN / f"{name}.pid"
            if not (pid.exists() and _runs(int(pid.read_text()))):
                _start(name, wait=False)
        case ["reload", name]:
            os.kill(int((RUN / f"{name}.pid").read_text()), signal.SIGHUP)
        case ["stop", name]:
            _stop(name)
        case ["start", name]:
            _start(name, wait=True)
        case ["restart", name]:
            _stop(name)
            _start(name, wait=True)
        case _:
            raise SystemExit(f"the stand-in of systemctl does not know {arguments}")


main(sys.argv[1:])
