"""Changes config entries, intentions and ACLs in the primary, while a history takes its steps.

The changes have names of their own, so that they affect no call between the history's services.
"""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import replace
from itertools import count
from typing import Any
from unittest import mock
from uuid import UUID

from proconsul.domain.acl import types as t
from proconsul.domain.federation.arrival import ROW_KINDS
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.directories import DirectoryRecord, EntryClaim
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.transaction import TransactionChange
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.federation.sync import publisher
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.state.directories import stored_records
from proconsul.state.table import INTENTIONS, POLICIES, ROLES
from proconsul.util.errors import ProconsulError
from tests.support.histories.ledger import Ledger
from tests.support.histories.replication import ReplicationChecks
from tests.support.histories.unit_states import Unit
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

NAMES = tuple(f"row{n}" for n in range(4))
ACCESSORS = tuple(str(UUID(int=n << 64)) for n in range(1, 7))
RESPONSE_BYTES = (1, 1, 600, 2000, publisher.RESPONSE_BYTES)
WRITING_S = 4
"""How long the writes go on after the start and after the end of each step."""


@contextmanager
def narrow_links(seed: int) -> Iterator[None]:
    """Makes the responses with changes small and late, so that steps and writes fall into transfers."""
    rng = random.Random(seed)
    changes = publisher.ChangePublisher.changes

    async def delayed(*arguments: Any) -> Any:
        response = await changes(*arguments)
        await asyncio.sleep(rng.choice((0, 0.02, 0.2)) if response.shares else 0)
        return response

    with (
        mock.patch.object(publisher, "RESPONSE_BYTES", RESPONSE_BYTES[seed % len(RESPONSE_BYTES)]),
        mock.patch.object(publisher.ChangePublisher, "changes", delayed),
    ):
        yield


class ReplicatedWrites:
    def __init__(self, ledger: Ledger, checks: ReplicationChecks, seed: int) -> None:
        self._ledger = ledger
        self._checks = checks
        self._rng = random.Random(seed)
        self._serials = count(1)

    def start(self) -> None:
        """Starts a writer at each leader that takes its datacenter for the primary."""

        async def spawn(machine: Machine, context: Any) -> None:
            writer = _Writer(machine, context, self._rng, self._serials)
            context.spawn("replicated-writes", self._write(writer, context))

        for machine in self._ledger.machines:
            with suppress(KeyError, AttributeError):  # It is no server, or does not run yet.
                context = server_of(machine).context
                if context.is_leader and context.config.identity.is_primary:
                    machine.running["agent"].create_task(spawn(machine, context))

    async def _write(self, writer: _Writer, context: Any) -> None:
        rng = self._rng
        federation = self._ledger.federation
        changes = [writer.apply_directory, writer.entry, writer.intention, writer.swap_names]
        changes += [writer.policy, writer.role, writer.token, writer.token, writer.recreate_token]
        changes += [writer.race_for_token]
        end = federation.now + WRITING_S
        while federation.now < end and context.config.identity.is_primary:
            for change in rng.choices(changes, k=rng.choice((1, 1, 3, 10))):
                with suppress(ProconsulError, TimeoutError):  # Some changes are not valid.
                    await change()
                    self._checks.counts["changes"] += 1
            if context._readiness.is_whole and context.config.identity.is_primary:
                with suppress(ProconsulError, TimeoutError):
                    await self._check_arrival(writer, context)
            await asyncio.sleep(rng.choice((0, 0.05, 0.3, 1)))

    async def _check_arrival(self, writer: _Writer, context: Any) -> None:
        kind = self._rng.choice(ROW_KINDS)
        unit = Unit.ACLS if kind.startswith("acl") else Unit.CONFIG
        sites = set(self._ledger.datacenters)
        mark = self._checks.mark(context, unit)
        wait_ns = self._rng.choice((1, 10**8, 5 * 10**8))
        report = await writer.call(
            methods.FEDERATION_ARRIVAL, kind=str(kind), min_query_index=1, max_query_time_ns=wait_ns
        )
        # The report names only the pending sites. While one joins or leaves, the others are not known.
        if report.sites == len(sites) and sites == set(self._ledger.datacenters):
            pending = {site.datacenter for site in report.pending}
            self._checks.counts["pending"] += len(pending)
            for site in sorted(sites - pending - {context.datacenter}):
                self._checks.has_arrived(site, unit, mark)


class _Writer:
    """Its methods make one random change each."""

    def __init__(self, machine: Machine, context: Any, rng: random.Random, serials: Any) -> None:
        self._machine = machine
        self._context = context
        self._rng = rng
        self._serials = serials

    async def call(self, method: Method, **fields: Any) -> Any:
        machine = self._machine
        request = method.request(datacenter=machine.datacenter, token=machine.token, **fields)
        return await self._context.call(method, request)

    def _label(self) -> str:
        return f"change {next(self._serials)}"

    def _datacenters(self) -> list[str] | None:
        return self._rng.sample(("dc1", "dc2", "dc3", "dc4"), self._rng.choice((0, 1, 2))) or None

    # -- entries and intentions

    def _entries(self, name: str) -> list[Any]:
        """Returns entries of one service that are valid together. Some cannot be written one by one."""
        rng = self._rng
        protocol = rng.choice(("tcp", "http", "http"))
        headers = {"RequestHeaders": {"Set": {"x-label": self._label()}}}
        access = {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}
        source = access if protocol == "http" else {"Action": "deny"}
        kinds = {
            c.SERVICE_DEFAULTS: {"Protocol": protocol},
            c.SERVICE_RESOLVER: {"ConnectTimeout": f"{next(self._serials)}s"},
            c.SERVICE_INTENTIONS: {"Sources": [{"Name": rng.choice(NAMES), **source}]},
        }
        if protocol == "http":
            kinds[c.SERVICE_ROUTER] = {"Routes": [{"Destination": headers}]}
        meta = {"branches": ",".join(self._datacenters() or ()), "label": self._label()}
        return [
            from_map({"Kind": kind, "Name": name, "Meta": meta, **fields}).normalize()
            for kind, fields in kinds.items()
            if kind == c.SERVICE_DEFAULTS or rng.random() < 0.7
        ]

    async def apply_directory(self) -> None:
        """Replaces all entries of two services, with the transaction of `config apply`."""
        tables = self._context.store.tables
        names = self._rng.sample(NAMES, 2)
        directory = self._rng.choice(("ops", "team"))
        records = stored_records(tables)
        owners = {(row.kind, row.name): key for key in records for row in records[key].claims}
        stored = {key: row for key, row in tables.config_entries.items() if key[1] in names}
        wanted = {(row.KIND, row.name): row for name in names for row in self._entries(name)}
        changes = tuple(
            TransactionChange(
                c.UPSERT if key in wanted else c.DELETE,
                *key,
                modify_index=stored[key].modify_index if key in stored else 0,
                owner=owners.get(key, ""),
                entry=wanted.get(key),
                claim=EntryClaim(*key, digest=self._label()) if key in wanted else None,
            )
            for key in stored | wanted
        )
        revision = records.get(directory, DirectoryRecord()).revision
        await self.call(
            methods.CONFIG_ENTRY_TRANSACT, directory=directory, revision=revision, changes=changes
        )

    async def entry(self) -> None:
        entry = self._rng.choice(self._entries(self._rng.choice(NAMES)))
        if self._rng.random() < 0.3:
            await self.call(methods.CONFIG_ENTRY_DELETE, op=c.DELETE, entry=entry)
        else:
            await self.call(methods.CONFIG_ENTRY_APPLY, op=c.UPSERT, entry=entry)

    async def intention(self) -> None:
        """Changes an intention in the form of Consul 1.8. An update may give it other services."""
        rng = self._rng
        stored = INTENTIONS.rows(self._context.store.tables).values()
        ids = [row.id for row in stored if row.source_name in NAMES]
        op = rng.choice((ixn.CREATE, ixn.UPDATE, ixn.DELETE)) if ids else ixn.CREATE
        row = ixn.Intention(
            id="" if op == ixn.CREATE else rng.choice(ids),
            source_name=rng.choice(NAMES[:2]),
            destination_name=rng.choice((*NAMES[:2], "row-old", "row-older")),
            action=rng.choice(("allow", "deny")),
            description=self._label(),
        )
        await self.call(methods.INTENTION_APPLY, op=op, intention=row)

    # -- ACLs

    def _stored(self, table: Any) -> list[Any]:
        rows = table.rows(self._context.store.tables).values()
        return [row for row in rows if row.name.startswith("row")]

    def _links(self, table: Any) -> list[t.ACLLink]:
        return [t.ACLLink(row.id) for row in self._stored(table) if self._rng.random() < 0.4]

    async def _change_named(self, table: Any, row: Any) -> None:
        """Creates, changes or deletes a policy or role. Links to it stay as they are."""
        noun = table.noun
        row_id = next((old.id for old in self._stored(table) if old.name == row.name), "")
        if row_id and self._rng.random() < 0.2:
            await self.call(methods.METHODS[f"ACL.{noun.title()}Delete"], **{f"{noun}_id": row_id})
        else:
            row = replace(row, id=row_id, description=self._label())
            await self.call(methods.METHODS[f"ACL.{noun.title()}Set"], **{noun: row})

    async def policy(self) -> None:
        rules = f'key "{self._label()}" {{ policy = "read" }}'
        name = self._rng.choice(NAMES)
        row = t.ACLPolicy(name=name, rules=rules, datacenters=self._datacenters())
        await self._change_named(POLICIES, row)

    async def role(self) -> None:
        row = t.ACLRole(name=self._rng.choice(NAMES), policies=self._links(POLICIES))
        await self._change_named(ROLES, row)

    async def swap_names(self) -> None:
        table = self._rng.choice((POLICIES, ROLES))
        if len(rows := self._stored(table)) < 2:
            return
        first, second = self._rng.sample(rows, 2)
        spare = f"row-{next(self._serials)}"
        method = methods.METHODS[f"ACL.{table.noun.title()}Set"]
        for row, name in ((first, spare), (second, first.name), (first, second.name)):
            await self.call(method, **{table.noun: replace(row, name=name)})

    async def token(self, accessor: str = "") -> None:
        rng = self._rng
        accessor = accessor or rng.choice(ACCESSORS)
        exists = bool(self._context.store.acl.token_by_accessor(accessor).value)
        if exists and rng.random() < 0.4:
            await self.call(methods.ACL_TOKEN_DELETE, token_id=accessor)
            return
        identity = t.ACLServiceIdentity(rng.choice(NAMES), self._datacenters())
        row = t.ACLToken(
            accessor_id=accessor,
            description=self._label(),
            policies=self._links(POLICIES),
            roles=self._links(ROLES),
            service_identities=[identity] if rng.random() < 0.3 else None,
            local=not exists and rng.random() < 0.1,
        )
        await self.call(methods.ACL_TOKEN_SET, acl_token=row, create=not exists)

    async def recreate_token(self) -> None:
        """The new token has the same accessor, and another secret."""
        accessor = self._rng.choice(ACCESSORS)
        await self.call(methods.ACL_TOKEN_DELETE, token_id=accessor)
        await self.token(accessor)

    async def race_for_token(self) -> None:
        """Two operators create, update or delete the same token at the same moment."""
        accessor = self._rng.choice(ACCESSORS)
        await asyncio.gather(self.token(accessor), self.token(accessor))
