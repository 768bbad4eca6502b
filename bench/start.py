"""Starts commands, and times a dev agent from exec until it leads and answers `GET /v1/kv/x`."""

import os
import subprocess
import time

from bench.beside import START_S, Program, Running, request
from proconsul.dev.waiting import equals, until

HOST = "127.63.1.1"
PAUSE_S = 0.005
type Cost = tuple[float, float]
"""Elapsed time and CPU time, in seconds."""


def launch(program: Program, *words: str) -> subprocess.Popen[bytes]:
    """Starts a command of the program, which finds its compiled modules as if it were installed."""
    environment = {**os.environ, "PYTHONPATH": program.source}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    return subprocess.Popen(
        [*program.command, *words], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )  # fmt: skip


def agent(program: Program) -> Cost:
    """Starts a dev agent and stops it once it has answered."""
    began = time.perf_counter()
    process = launch(program, "agent", "-dev", "-bind", HOST, "-client", HOST)

    def status() -> int:
        if process.poll() is not None:
            raise SystemExit(f"{program.name}: the agent has ended")
        return request(HOST, "GET", "/v1/kv/x")[0]

    try:
        until(status, f"{program.name} answers", START_S, PAUSE_S, accept=equals(404))
        return time.perf_counter() - began, Running(HOST, process.pid).cpu_s()
    finally:
        process.kill()
        process.wait()
