"""Writes shared keys during a history, and checks all their copies (docs/design/replication.md)."""

import asyncio
import json
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from typing import Any

from proconsul.domain.base import bytes_of, raw_bytes
from proconsul.domain.kv.txn import TxnKVOp, TxnOp, TxnRequest
from proconsul.domain.kv.types import DirEntry
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.histories.ledger import Ledger
from tests.support.simulation import shared_keys as sim
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.safety import require

_LOG = f"{sim.PREFIX}log/"
_WINDOW = f"{sim.PREFIX}window/"
_REWINDING = re.compile(r"\b(restore|lose_\w+|return_disk|empty|recover|clone|replace|remove) ")
_FORCING = re.compile(r"\bforce ")


def _transaction(number: int) -> list[TxnOp]:
    """Adds a key to the log, and replaces the window by keys that describe this transaction."""
    names = f"{_LOG}{number:05}", f"{_WINDOW}{number}", f"{_WINDOW}newest"
    value = raw_bytes(str(number).encode())
    writes = (TxnKVOp("set", DirEntry(key=name, raw_value=value)) for name in names)
    return [TxnOp(op) for op in (TxnKVOp("delete-tree", DirEntry(key=_WINDOW)), *writes)]


class SharedKeys:
    """It does nothing unless the history has the feature."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._federation = ledger.federation
        self._is_on = "shared-keys" in self._federation.options
        self._numbers = count(1)
        self._logs: dict[Machine, set[str]] = {}
        self._may_rewind = False
        """True once a step or a remedy may have given up acknowledged keys."""
        self._may_stop = False
        """True once a step may have left the sharing suspended or in conflict."""
        self.counts = Counter[str]()
        """How often the operator has resumed the sharing, and the most transactions in a copy."""

    def note(self, step: str) -> None:
        self._may_rewind |= bool(_REWINDING.search(step))
        self._may_stop |= self._may_rewind or bool(_FORCING.search(step))

    def start_writes(self) -> None:
        """Writes for three seconds in each datacenter that takes itself for the primary."""

        async def write(machine: Machine, context: Any) -> None:
            for _ in range(3):
                if context.config.identity.is_primary:
                    ops = _transaction(next(self._numbers))
                    request = TxnRequest(token=machine.token, ops=ops)
                    with suppress(ProconsulError, TimeoutError):
                        await context.call(methods.TXN_APPLY, request)
                await asyncio.sleep(1)

        async def start(machine: Machine, context: Any) -> None:
            context.spawn("shared-writes", write(machine, context))

        for machine, server in self._servers():
            if server.context.is_leader and server.store.tables.shared_prefixes:
                # It does not wait, because the machine may be paused.
                machine.running["agent"].create_task(start(machine, server.context))

    def _servers(self) -> Iterator[tuple[Machine, Any]]:
        for machine in self._ledger.machines if self._is_on else ():
            with suppress(KeyError, AttributeError):  # It is no server, or does not run yet.
                server = server_of(machine)
                if server.context:
                    yield machine, server

    def verify(self) -> None:
        """Each server has whole transactions, and loses no key unless a step has given it up."""
        for machine, server in self._servers():
            tables = server.store.tables
            keys = {
                key: bytes_of(row.raw_value) for key, row in tables.kvs.part(sim.PREFIX).items()
            }
            log = {key for key in keys if key.startswith(_LOG)}
            window = {key: keys[key] for key in keys.keys() - log}
            newest = keys[max(log)] if log else b""
            whole = dict.fromkeys((f"{_WINDOW}{newest.decode()}", f"{_WINDOW}newest"), newest)
            require(window == (whole if log else {}), f"{machine} has half a transaction: {keys}")
            if server.context.is_leader and server.context.contact()[0] and log:
                lost = self._logs.get(machine, set()) - log
                require(self._may_rewind or not lost, f"{machine} has lost the keys {sorted(lost)}")
                self._logs[machine] = log
                if not server.context.config.identity.is_primary:
                    self.counts |= Counter({"shared writes": len(log)})

    def converge(self) -> None:
        """Shares the keys again if that has ended, and follows the remedy if it has stopped."""
        if not self._is_on:
            return
        primary = self._federation.server()
        stopped = {key for key in sim.findings_at(primary) if key[1] != "keys-lag"}
        require(self._may_stop or not stopped, f"the sharing has stopped: {sorted(stopped)}")
        if stopped:
            self._may_rewind = True
            self.counts["sharing resumed"] += 1
            sim.end_sharing(primary)
        if not primary.http("GET", f"/v1/config/shared-keys/{sim.NAME}"):
            sim.share(primary, OverwriteLocalKeys=bool(stopped))

    def copies_agree(self) -> None:
        """All servers have the primary's keys, which only the primary can write."""
        if not self._is_on:
            return
        primary = self._federation.server()
        originals = sim.keys_at(primary)
        for machine in (machine for machine in self._ledger.machines if machine.is_server):
            copy = sim.keys_at(machine)
            assert copy == originals, f"{machine} has the keys {json.dumps(copy):.300}"
            is_copy = machine.datacenter != primary.datacenter
            assert sim.is_read_only(machine) == is_copy, (
                f"{machine} has the wrong role for the keys"
            )
