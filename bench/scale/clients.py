"""Measures a datacenter of three servers and many real client agents on one machine.

All agents share the processors, so the times compare programs and do not predict a real network.
The clients start first and join afterwards, so that the cost of starting does not hide that of joining.
Run it on a quiet machine: agents that get too little CPU suspect each other, which costs even more CPU.
"""

import base64
import json
import selectors
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing

from bench import beside
from bench.scale.agents import WAIT_MAX_S, connect, fetch, memory_mb, wait_for

_SERVERS = ("127.18.0.1", "127.18.0.2", "127.18.0.3")
_STARTS_AT_ONCE = 4
"""More could starve the servers and cause an election."""
_SETTLE_S = 10.0
_IDLE_S = 10.0
_PARK_S = 0.5
"""The time that blocking queries get to reach the servers before the change."""
_CHANGES = 5
_ALIVE = 1


def measure(program: beside.Program, clients: int = 100) -> dict[str, float]:
    """Returns figures by their label with unit. Lower is better. Raises SystemExit if an agent fails."""
    with ExitStack() as stack:
        role = {"server": True, "bootstrap_expect": len(_SERVERS), "retry_join": _SERVERS,
                "retry_interval": "1s"}  # fmt: skip
        servers = _start(stack, program, _SERVERS, role)
        beside.until(lambda: beside.leads(_SERVERS[0]), "the servers elect a leader")
        hosts = [f"127.18.{1 + number // 250}.{1 + number % 250}" for number in range(clients)]
        began = time.perf_counter()
        agents = _start(stack, program, hosts, {})
        figures = {"start all clients, s": time.perf_counter() - began}
        figures |= _join(servers, agents)
        time.sleep(_SETTLE_S)
        key_ms = _spread_ms(hosts, "/v1/kv/scale", "/v1/kv/scale?")
        event_ms = _spread_ms(hosts, "/v1/event/fire/scale", "/v1/event/list?name=scale&")
        figures |= {"all clients see a key, ms": key_ms, "all clients see an event, ms": event_ms}
        time.sleep(1)  # The last event is still being passed on.
        return figures | _idle({"client": agents, "server": servers})


def _start(
    stack: ExitStack, program: beside.Program, hosts: Sequence[str], config: dict[str, object]
) -> list[beside.Running]:
    """Starts an agent at each host, and returns when all answer."""
    agents = []
    for number, host in enumerate(hosts):
        if number >= _STARTS_AT_ONCE:
            wait_for(hosts[number - _STARTS_AT_ONCE], "/v1/agent/members")
        agents.append(stack.enter_context(beside.agent(program, host, config)))
    for host in hosts[-_STARTS_AT_ONCE:]:
        wait_for(host, "/v1/agent/members")
    return agents


def _join(servers: list[beside.Running], clients: list[beside.Running]) -> dict[str, float]:
    """Joins the clients in turn, and waits until the catalog and every agent list all as alive."""
    agents = servers + clients

    def all_alive(body: bytes) -> bool:
        return sum(member["Status"] == _ALIVE for member in json.loads(body)) == len(agents)

    cpu_before_s = _cpu_s(agents)
    began = time.perf_counter()
    for client in clients:
        _put(client.host, f"/v1/agent/join/{_SERVERS[0]}", b"")
    wait_for(
        _SERVERS[0], "/v1/health/state/passing", lambda body: len(json.loads(body)) == len(agents)
    )
    for agent in agents:
        wait_for(agent.host, "/v1/agent/members", all_alive, since=began)
    return {
        "join until all know each other, s": time.perf_counter() - began,
        "CPU of all agents to join, s": _cpu_s(agents) - cpu_before_s,
    }


def _idle(roles: dict[str, list[beside.Running]]) -> dict[str, float]:
    """Returns the mean CPU and memory of the agents of each role."""
    before_s = {role: _cpu_s(agents) for role, agents in roles.items()}
    time.sleep(_IDLE_S)
    figures = {}
    for role, agents in roles.items():
        spent_s = (_cpu_s(agents) - before_s[role]) / len(agents)
        figures[f"idle CPU of a {role}, ms/s"] = spent_s / _IDLE_S * 1e3
    for role, agents in roles.items():
        figures[f"memory (PSS) of a {role}, MB"] = statistics.mean(map(memory_mb, agents))
    return figures


def _spread_ms(hosts: Sequence[str], write_path: str, query: str) -> float:
    """Returns the median time from a write at a server until the last blocked client answers.

    `query` ends with "?" or "&", so that the index can follow.
    """
    _put(_SERVERS[0], write_path, b"first")
    for host in hosts:
        wait_for(host, query, lambda body: base64.b64encode(b"first") in body)
    values = [f"change {number}".encode() for number in range(_CHANGES)]
    return statistics.median(_change_s(hosts, write_path, query, value) for value in values) * 1e3


def _change_s(hosts: Sequence[str], write_path: str, query: str, value: bytes) -> float:
    with ExitStack() as stack, selectors.DefaultSelector() as blocked:
        connections = [stack.enter_context(closing(connect(host))) for host in hosts]
        for connection in connections:
            connection.request("GET", query)
            response = connection.getresponse()
            response.read()
            connection.request("GET", f"{query}index={response.headers['X-Consul-Index']}")
            blocked.register(connection.sock, selectors.EVENT_READ)
        time.sleep(_PARK_S)
        began = time.perf_counter()
        _put(_SERVERS[0], write_path, value)
        while blocked.get_map():
            answered = blocked.select(WAIT_MAX_S)
            if not answered:
                raise SystemExit(f"{query}: not all clients answered within {WAIT_MAX_S:g} s")
            for key, _ in answered:
                blocked.unregister(key.fileobj)
        spent_s = time.perf_counter() - began
        for connection in connections:
            if base64.b64encode(value) not in connection.getresponse().read():
                raise SystemExit(f"{connection.host}{query}: the response lacks the change")
    return spent_s


def _put(host: str, path: str, body: bytes) -> None:
    with closing(connect(host)) as connection:
        fetch(connection, "PUT", path, body)


def _cpu_s(agents: Sequence[beside.Running]) -> float:
    return sum(agent.cpu_s() for agent in agents)
