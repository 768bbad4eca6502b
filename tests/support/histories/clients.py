"""Applications that use keys, locks and the mesh during a whole history. They never retry."""

import asyncio
import base64
import json
import logging
import random
from collections.abc import Coroutine
from contextlib import suppress
from itertools import count, permutations
from typing import Any

from proconsul.net import tcp
from proconsul.util.errors import ProconsulError
from tests.support.histories.budgets import Budgets
from tests.support.histories.ledger import Ledger
from tests.support.histories.registers import KEYS, LOCK
from tests.support.linearizability import OperationKind
from tests.support.simulation.kernel import Process
from tests.support.simulation.machine import Machine
from tests.support.simulation.safety import require
from tests.support.simulation.services import Service

log = logging.getLogger("proconsul.simulation")

BUSY_S = 10
"""For this long after a step begins, clients act once per second. Then they slow down, to save CPU time."""
SLOW_INTERVAL_S = 3
TIMEOUT_S = 10
LOCK_NODE = {"Node": "lock-holder", "Address": "192.0.2.1"}
"""Sessions belong to a node without an agent, so that no fault may release their locks."""


class _UnknownOutcome(Exception):
    pass


class Clients:
    def __init__(self, ledger: Ledger, budgets: Budgets, seed: int) -> None:
        self._ledger = ledger
        self._federation = ledger.federation
        self._budgets = budgets
        self._rng = random.Random(seed)
        self._busy_until = 0.0
        self._breaches: list[str] = []

    def start(self) -> None:
        self.hurry()
        self._federation.network.wire.create_task(_logged(self._run()))

    def hurry(self) -> None:
        self._busy_until = self._federation.now + BUSY_S

    def verify(self) -> None:
        """Raises `SafetyViolation` for anything that a client has ever seen and must not see."""
        require(not self._breaches, "\n".join(self._breaches))
        for datacenter, registers in self._ledger.registers.items():
            registers.verify(datacenter)

    def read_all(self) -> None:
        """Reads every key on every machine."""
        for machine in self._ledger.machines:
            for key in KEYS:
                machine.wait(_logged(self._read(machine, key)))

    def call_all(self) -> None:
        for (web, _), (_, api) in permutations(self._ledger.services.values(), 2):
            web.machine.wait(self._call(web, api))

    async def _run(self) -> None:
        ledger = self._ledger
        for second in count():
            await asyncio.sleep(1)
            if self._federation.now > self._busy_until and second % SLOW_INTERVAL_S:
                continue
            for datacenter in ledger.datacenters:
                ledger.copies[datacenter].observe()
                machines = [machine for machine in ledger.agents(datacenter) if machine.running]
                key = self._rng.choice(KEYS)
                contenders = self._rng.choice((1, 1, 1, 2))
                for machine in self._rng.choices(machines, k=contenders) if machines else ():
                    _launch(machine, self._use(machine, key))
                if machines and second % 6 == 0:
                    machine = self._rng.choice(machines)
                    _launch(machine, self._list(machine))
            self._start_calls()

    # -- the mesh

    def _start_calls(self) -> None:
        sites = list(self._ledger.services.values())
        if not sites:
            return
        (web, _), (_, api) = self._rng.choice([*permutations(sites, 2)] or [sites * 2])
        _launch(web.machine, self._call(web, api))
        if self._rng.random() < 0.3:
            for target, _ in sites:
                if target.label in api.upstreams:
                    _launch(api.machine, self._call_denied(api, target))

    async def _call(self, web: Service, api: Service) -> None:
        started = self._federation.now
        self._budgets.record(web, api, started, has_passed=await web.call(api))

    async def _call_denied(self, api: Service, web: Service) -> None:
        """No intention, and so no snapshot, has ever allowed this direction."""
        if await api.call(web):
            now = self._federation.now
            self._breaches.append(f"at {now:.3f}, the denied {api.label} calls {web.label}")

    # -- keys and locks

    async def _use(self, machine: Machine, key: str) -> None:
        """Reads first, because a blind write would hide the loss of the one before."""
        old, row = await self._read(machine, key)
        registers = self._ledger.registers[machine.datacenter]
        new = registers.new_value(key)
        kind = OperationKind.CAS
        draw = self._rng.random()
        query = ""
        if key == LOCK and old and draw < 0.7:
            new = None
            query = f"release={row.get('Session')}"
        elif key == LOCK:
            old = None
            query = f"acquire={await self._create_session(machine)}"
        elif draw < 0.45:
            query = f"cas={row.get('ModifyIndex', 0)}"
        else:
            kind = OperationKind.WRITE if draw < 0.85 else OperationKind.DELETE
        argument = {OperationKind.CAS: (old, new), OperationKind.WRITE: new}.get(kind)
        method = "DELETE" if kind is OperationKind.DELETE else "PUT"
        number = registers.begin(_client(machine), key, kind, argument)
        result = await self._request(machine, method, f"kv/{key}?{query}", new or "")
        registers.complete(number, result)

    async def _read(self, machine: Machine, key: str) -> tuple[str | None, dict[str, Any]]:
        """Returns the value and the whole entry."""
        registers = self._ledger.registers[machine.datacenter]
        number = registers.begin(_client(machine), key, OperationKind.READ)
        (row,) = await self._request(machine, "GET", f"kv/{key}?consistent") or [{}]
        value = base64.b64decode(row.get("Value") or "").decode() or None
        registers.complete(number, value)
        return value, row

    async def _list(self, machine: Machine) -> None:
        """The ledger's keys are written only once, so they also show a gap in the middle of a log."""
        await self._read(machine, LOCK)  # Without permission, this fails, but a list is empty.
        promised = self._ledger.keys[machine.datacenter]
        expected = set(promised)
        found = await self._request(machine, "GET", "kv/w?keys&consistent") or ()
        if promised is self._ledger.keys[machine.datacenter] and (lost := expected - {*found}):
            self._breaches.append(
                f"at {self._federation.now:.3f}, {machine} lacks the acknowledged {sorted(lost)}"
            )

    async def _create_session(self, machine: Machine) -> str:
        body = json.dumps({"Node": LOCK_NODE["Node"], "Checks": [], "NodeChecks": []})
        with suppress(_UnknownOutcome):
            return (await self._request(machine, "PUT", "session/create", body))["ID"]
        await self._request(machine, "PUT", "catalog/register", json.dumps(LOCK_NODE))
        return (await self._request(machine, "PUT", "session/create", body))["ID"]

    async def _request(self, machine: Machine, method: str, path: str, body: str = "") -> Any:
        """Returns the JSON of the response, or None for a missing key."""
        request = (
            f"{method} /v1/{path} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n"
            f"X-Consul-Token: {machine.token}\r\n\r\n{body}"
        )
        response = b""
        with suppress(ProconsulError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S) as timeout:
                stream = await tcp.connect(("127.0.0.1", 8500), timeout.when())
                await stream.write(request.encode())
                while chunk := await stream.read():
                    response += chunk
        head, _, content = response.partition(b"\r\n\r\n")
        if head[9:12] not in (b"200", b"404") or not self._ledger.is_binding(machine):
            raise _UnknownOutcome
        if b"results-filtered-by-acls: true" in head.lower():
            raise _UnknownOutcome
        return json.loads(content or "null")


def _client(machine: Machine) -> str:
    return f"{machine} at {machine.address}"


def _launch(machine: Machine, work: Coroutine[Any, Any, Any]) -> None:
    if not machine.is_on:
        work.close()
        return
    process = Process(machine)
    process.create_task(_logged(work)).add_done_callback(lambda _: process.kill())


async def _logged(work: Coroutine[Any, Any, Any]) -> None:
    """A bug in a client is logged as a crash, which fails the history."""
    try:
        await work
    except _UnknownOutcome:
        pass
    except Exception:
        log.exception("a client failed")
