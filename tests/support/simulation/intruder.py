"""Sends forgeries to servers and sidecars. It reaches their ports directly, so no gateway hides a fault."""

import asyncio
import random
import ssl
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from copy import replace
from functools import lru_cache
from typing import Any

from proconsul.domain.base import decode, encode
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.roles import Roles
from proconsul.federation.membership.protocol import ExchangeSession, Hello
from proconsul.federation.membership.summary import Summary
from proconsul.mesh.envoy.resources import LISTENER
from proconsul.net import tcp, trust
from proconsul.net.tls import client_handshake
from proconsul.rpc.dialer import Purpose
from proconsul.util.errors import ProconsulError
from tests.support.simulation import envoy_rules
from tests.support.simulation.branch_attacker import BranchAttacker
from tests.support.simulation.forgery import MARK, Forger
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service
from tests.support.simulation.thief import CALL_S

FALSE_ERRORS = ("ACL not found", "No cluster leader", "Permission denied", "\x1b[2J" * 9999)


def served(server: Machine, forger: Forger, token: str) -> list[str]:
    """Sends all forged requests. Returns the methods that succeeded, and "snapshot" if it got one."""
    client = BranchAttacker(server, token)
    client.identity = forger.identity
    snapshot = ["snapshot"] if client.snapshot(server) else []
    requests = [(method.name, encode(body)) for method, body in forger.requests(server, token)]
    return snapshot + [row.name for row in client.send(server, requests) if row.error is None]


def offer(server: Machine, forger: Forger, claim: Roles | list[Row]) -> bool:
    """Claims roles or rows in an exchange of the record. Returns True if the server greeted back."""
    name = forger.datacenter, forger.machine.name
    description = forger.description
    if isinstance(claim, Roles):
        description = replace(description, roles=claim, primary=claim.primary(description.primary))
        claim = [claim]
    hello = Hello(*name, description, tuple(forger.record.members(*name)), MARK)
    return _succeeds(server, _exchange(server, forger.identity, hello, claim))


def impersonates(server: Machine, forger: Forger, datacenter: str) -> bool:
    """Returns True if the server greets an invented server of this datacenter."""
    for identity, row in forger.servers(datacenter):
        hello = Hello(datacenter, MARK, forger.description, (row,), MARK)
        if _succeeds(server, _exchange(server, identity, hello, [row])):
            return True
    return False


def calls(service: Service, leaves: Iterable[str]) -> bool:
    """Returns True if one of these identities reaches the application, by any chain of its sidecar."""

    async def call(port: int, leaf: str, protocols: list[str]) -> bool:
        stream = await _dial(machine, port, leaf, protocols)
        await stream.write(b"hello")
        return await stream.read() == service.response

    machine = service.machine
    envoy = getattr(machine.running.get(service.name), "program", None)
    resources = envoy.resources.of_type(LISTENER).values() if envoy else ()
    listeners = [envoy_rules.decode(LISTENER, resource.body) for resource in resources]
    entrances = [
        (envoy_rules.address(listener)[1], chain.filter_chain_match.application_protocols[:1])
        for listener in listeners
        if listener.name.startswith("public_listener")
        for chain in listener.filter_chains
    ]
    service.listen()
    return any(
        _succeeds(machine, call(port, leaf, protocols))
        for leaf in leaves
        for port, protocols in entrances
    )


class Liar:
    """A value for `Machine.tamper`. Half of its lies keep the response's shape."""

    def __init__(self, rng: random.Random, datacenter: str, victim: str) -> None:
        self._rng = rng
        self._datacenter = datacenter
        self._victim = victim

    async def __call__(self, _method: str, body: bytes) -> bytes:
        match self._rng.choice(("name", "name", "values", "values", "error", "type", "delay")):
            case "name":
                return body.replace(self._datacenter.encode(), self._victim.encode())
            case "values":
                return encode(self._distorted(decode(body, Any)))
            case "error":
                raise DomainError(self._rng.choice(FALSE_ERRORS))
            case "type":
                return encode(self._rng.choice((None, {}, [], MARK, -1)))
        await asyncio.sleep(45)
        return body

    def _distorted(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self._distorted(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self._distorted(item) for item in value] * self._rng.choice((0, 1, 1, 2))
        extremes = {bool: (True, False), int: (0, 2**63 - 1), str: ("", MARK, self._victim)}
        is_changed = type(value) in extremes and self._rng.random() < 0.3
        return self._rng.choice(extremes[type(value)]) if is_changed else value


def _succeeds(machine: Machine, attempt: Coroutine[Any, Any, bool]) -> bool:
    with suppress(ProconsulError, TimeoutError):
        return machine.wait(attempt, CALL_S)
    return False


@lru_cache(256)
def _context(identity: str, *protocols: str) -> ssl.SSLContext:
    context = trust.client_context(verify=False)
    trust.load_pair(context, identity, identity)
    context.set_alpn_protocols(protocols)
    return context


async def _dial(machine: Machine, port: int, identity: str, protocols: list[str]) -> Any:
    deadline = asyncio.get_running_loop().time() + CALL_S
    context = _context(identity, *protocols)
    plain = await tcp.connect((machine.address, port), deadline)
    return await client_handshake(plain, context, deadline=deadline)


async def _exchange(server: Machine, identity: str, hello: Hello, rows: list[Row]) -> bool:
    stream = await _dial(server, 8300, identity, [Purpose.MEMBERSHIP.alpn])
    session = ExchangeSession(stream, is_caller=True)
    await session.greet(hello, lambda _: None)
    with suppress(ProconsulError):
        await session.reconcile(Summary(Membership.of(*rows)), lambda _: None)
    return True
