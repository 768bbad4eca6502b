"""Runs the entrance until a signal stops it, and reports to systemd's watchdog."""

import asyncio
import logging
import signal
from contextlib import aclosing
from pathlib import Path

import asyncssh

from proconsul.client import AsyncClient, ConnectionSettings
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.entrance.context import EntranceContext
from proconsul.mesh.entrance.entrants import Entrants
from proconsul.mesh.entrance.greeter import SshGreeter
from proconsul.mesh.entrance.limits import EntranceLimits
from proconsul.mesh.entrance.mesh_calls import MeshCalls
from proconsul.mesh.entrance.recorder import ConnectionRecorder
from proconsul.mesh.entrance.server import EntranceServer
from proconsul.runtime import systemd
from proconsul.runtime.open_files import allow_open_files
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address, host_port

log = logging.getLogger("proconsul.entrance")

OPEN_FILES = 8192
"""All limits together need less than half."""
WATCHDOG_S = 5.0


async def run(
    address: Address, host_key: asyncssh.SSHKey, data_dir: Path, settings: ConnectionSettings
) -> None:
    """Runs until SIGINT or SIGTERM cancels it.

    Raises OSError if it cannot listen, and `CommandError` if the servers go on refusing its token.
    """
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    allow_open_files(OPEN_FILES)
    logging.getLogger("asyncssh").setLevel(logging.WARNING)  # Strangers would fill the log.

    client = AsyncClient(settings._replace(datacenter="", keep_alive=True))
    agent = AgentApi(client)
    limits = EntranceLimits()
    entrants = Entrants(limits.out_of_touch_s)
    context = EntranceContext(
        limits=limits,
        entrants=entrants,
        mesh=MeshCalls(agent),
        greeter=SshGreeter(agent, entrants),
        recorder=ConnectionRecorder(agent, data_dir),
    )
    async with (
        client,
        aclosing(context.recorder),
        TaskScope("process") as scope,
        EntranceServer(context, host_key).listening(address) as bound,
    ):
        context.mesh.start(scope)
        _ = scope.supervise("record", context.recorder.run)
        _ = scope.supervise("watchdog", _reassure_watchdog)
        log.info("listening: address=%s host_key=%s", host_port(bound), host_key.get_fingerprint())
        systemd.notify(systemd.READY)
        await entrants.follow(client)


async def _reassure_watchdog() -> None:
    """It runs on the event loop, so systemd restarts an entrance whose loop is stuck."""
    while True:
        systemd.notify(systemd.ALIVE)
        await asyncio.sleep(WATCHDOG_S)
