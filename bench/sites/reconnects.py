"""The CPU time of a server for each client agent that reconnects, beside Consul.

The same simulated clients use both servers, with mutual TLS and a token each. A client resumes ten watches,
and compares its five instances with the catalog. With Consul, the watches are blocking queries.
"""

import asyncio
import json
import logging
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import patch

import uvloop

from bench import beside
from bench.datacenter import secured
from bench.sites.compared import beside_consul, programs
from bench.sites.figure import Figure
from bench.sizing.__main__ import HOST, register_clients
from bench.sizing.simulated_client import handshake_step
from proconsul.config.load import load_config
from proconsul.settings.agent import AgentConfig
from tests.support.certs import TestAuthority

CLIENTS = 100
ROUNDS = 3
WINDOW_S = 5.0
"""All clients reconnect within this time. The CPU time of an idle window is subtracted."""


def measure() -> Iterator[Figure]:
    """Yields one row."""
    logging.disable()
    with patch("proconsul.net.tls.handshake_step", handshake_step):
        costs_ms = {program.title(): _run_server(program) for program in programs()}
    yield beside_consul("A client reconnects: CPU at the server", costs_ms)


def _run_server(program: beside.Program) -> list[float]:
    with tempfile.TemporaryDirectory() as directory:
        authority = TestAuthority(Path(directory))
        path = Path(directory, "client.json")
        path.write_text(json.dumps(secured(authority.client("dc1"))), encoding="utf-8")
        flags = ["-config-file", str(path), "-bind", HOST, "-data-dir", directory]
        role = {"server": True, "bootstrap": True, "node_name": "server"}
        with beside.agent(
            program, HOST, role | secured(authority.server("server", "dc1"))
        ) as server:
            beside.until(partial(beside.leads, HOST), "the server leads")
            return uvloop.run(_costs_ms(server, load_config(flags).config))


async def _costs_ms(server: beside.Running, config: AgentConfig) -> list[float]:
    costs_ms = []
    async with asyncio.TaskGroup() as group:
        clients = await register_clients(config, CLIENTS, group)
        for client in clients:
            client.watch(group, lambda _delay_s: None)
        await _cpu_of_window_s(server)
        idle_s = await _cpu_of_window_s(server)
        for _ in range(ROUNDS):
            before_s = server.cpu_s()
            for client in clients:
                client.disconnect()
            await asyncio.sleep(WINDOW_S)
            costs_ms.append((server.cpu_s() - before_s - idle_s) / CLIENTS * 1e3)
            print(f"  {costs_ms[-1]:.1f} ms", file=sys.stderr)
            if not all(client.is_connected for client in clients):
                raise TimeoutError("not all clients have reconnected: use a quiet machine")
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
    return costs_ms


async def _cpu_of_window_s(server: beside.Running) -> float:
    before_s = server.cpu_s()
    await asyncio.sleep(WINDOW_S)
    return server.cpu_s() - before_s
