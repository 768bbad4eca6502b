"""Fills the membership record of a simulated federation, and measures what its changes cost."""

import asyncio
import hashlib
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest import mock

import msgspec

from proconsul.domain.enrolment.machines import token_kinds
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.domain.federation.token_ledger import token_row
from proconsul.enrolment.agent_ca.listing import new_listing
from proconsul.enrolment.tokens import create_tokens
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.federation.membership.protocol import ExchangeSession, Hello, Update
from proconsul.state.table import TOKENS
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.network import Connection

FILL_BATCH = 500


@dataclass
class Costs:
    """The counters are by machine, and cover only its agent."""

    exchanges: Counter[str] = field(default_factory=Counter)
    """Those that it has begun, including heartbeats."""
    heartbeats: Counter[str] = field(default_factory=Counter)
    """The periodic exchanges, which carry no rows."""
    dials: Counter[str] = field(default_factory=Counter)
    """Its attempts to open a connection for the record."""
    record_bytes: Counter[str] = field(default_factory=Counter)
    """What it has sent in exchanges, without TLS."""
    sent_bytes: Counter[str] = field(default_factory=Counter)
    """All that it has sent by TCP."""
    cpu_s: Counter[str] = field(default_factory=Counter)


def record_of(server: Machine) -> Membership:
    return server.agent.core.server.context.membership.current


def list_machines(leader: Machine, count: int) -> None:
    """Adds signed rows and ACL tokens for clients of the primary, which do not run."""
    context = leader.agent.core.server.context

    async def add(numbers: range) -> None:
        machines = [
            new_listing(
                context,
                leader.datacenter,
                f"listed-{number}",
                hashlib.sha256(str(number).encode()).hexdigest(),
                ("client",),
                enrolment_id=str(uuid.uuid4()),
            )
            for number in numbers
        ]
        tokens = {}
        for machine in machines:
            for kind in token_kinds(machine.roles):
                secret = str(uuid.uuid4())
                tokens[secret] = token_row(machine, kind, secret, str(uuid.uuid4()))
        context.membership.learn(Membership.of(*machines, *tokens.values()), is_news=False)
        await create_tokens(context, tokens)

    first = len(record_of(leader).machines)
    numbers = range(first, first + count)
    for start in range(0, count, FILL_BATCH):
        leader.wait(add(numbers[start : start + FILL_BATCH]), unit="agent")


def await_stored(federation: Federation) -> None:
    """Waits until all servers have the same rows and as many tokens in Raft. There must be no branch."""
    stores = [row.agent.core.server.store for row in federation.machines.values() if row.is_server]

    def agree() -> bool:
        states = [
            (store.metadata.with_prefix(KEY_PREFIXES), len(TOKENS.rows(store.tables)))
            for store in stores
        ]
        return all(state == states[0] for state in states)

    federation.until(agree, 300)


def enrol(federation: Federation, datacenter: str) -> Costs:
    """Returns the costs of inviting and starting a client. All servers must list it two seconds later."""
    name = f"client-{len(federation.machines)}"
    with measured() as costs:
        federation.add(datacenter, name, "client")
        federation.sleep(2)
    servers = (row for row in federation.machines.values() if row.is_server)
    assert all(record_of(server).members(datacenter, name) for server in servers)
    return costs


@contextmanager
def measured() -> Iterator[Costs]:
    """Counts what the agents do within the block."""
    costs = Costs()
    send = ExchangeSession.send
    dial = MembershipExchange._dial
    write = Connection.write
    switch = asyncio._set_running_loop
    switched_at = time.process_time()

    async def counting_send(session: ExchangeSession, message: object) -> None:
        begins = session._is_caller and isinstance(message, Hello | Update)
        costs.exchanges[running_agent()] += begins
        is_empty = isinstance(message, Update) and not message.rows
        costs.heartbeats[running_agent()] += begins and is_empty
        costs.record_bytes[running_agent()] += 4 + len(msgspec.json.encode(message))
        await send(session, message)

    async def counting_dial(*arguments: Any) -> Any:
        costs.dials[running_agent()] += 1
        return await dial(*arguments)

    def counting_write(connection: Connection, data: bytes) -> None:
        costs.sent_bytes[running_agent()] += len(data)
        write(connection, data)

    def timing_switch(process: Any) -> None:
        nonlocal switched_at
        since, switched_at = switched_at, time.process_time()
        costs.cpu_s[running_agent()] += switched_at - since
        switch(process)

    with (
        mock.patch.object(ExchangeSession, "send", counting_send),
        mock.patch.object(MembershipExchange, "_dial", counting_dial),
        mock.patch.object(Connection, "write", counting_write),
        mock.patch.object(asyncio, "_set_running_loop", timing_switch),
    ):
        yield costs


def running_agent() -> str:
    """Returns the name of the machine whose agent is running; "" in other code."""
    process: Any = asyncio._get_running_loop()
    host = process.host if process else None
    return host.name if isinstance(host, Machine) and host.running.get("agent") is process else ""
