"""Compares the responses of a group with the merged responses of its members, in random histories.

Each reader is a machine with a token and a path. After every event, its blocking query must have arrived at
what the members tell the same reader, with the last known rows of those that it cannot reach.

See docs/design/branches.md.
"""

import random
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import pytest

from tests.sim.federation.layouts import member_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.groups import (
    READ_ALL,
    SILENT,
    Watcher,
    group_entry,
    index_of,
    missing,
    register,
)
from tests.support.simulation.machine import Machine

SERVERS = {"dc1": "s1", "dc2": "t1", "dc3": "u1"}
BRANCH = "dc3"
LISTED = "web"
PATHS = (
    "/v1/health/service/web?stale",
    "/v1/health/service/web?tag=a&filter=Service.Port==80",
    "/v1/health/service/db?cached",
    "/v1/catalog/service/web?stale",
    "/v1/catalog/services?stale",
    "/v1/catalog/nodes?stale",
    "/v1/health/checks/web?stale",
)
RULES = (READ_ALL, 'service "web" { policy = "read" }\nnode "n1" { policy = "read" }', "")
SETTLE_S = 45


@dataclass
class Reader:
    machine: Machine
    token: str
    path: str
    watcher: Watcher
    known: dict[str, list[Any]] = field(default_factory=dict)
    """The rows that each member has last given this reader."""

    def expected(self, members: list[str], cut: set[str]) -> tuple[list[Any], list[str]]:
        """Returns the rows, and the members that are not current."""
        rows = []
        gaps = []
        is_for_all = "web" in self.path or "services" in self.path
        for member in (name for name in members if name != BRANCH or is_for_all):
            if member in cut:
                gaps.append(member)
            elif response := self._ask(member):
                self.known[member] = _rows(response.json(), member)
            else:
                assert response.status == 403, response.body
                self.known.pop(member, None)
                gaps.append(member)
            rows += self.known.get(member, [])
        return rows, gaps

    def _ask(self, member: str) -> Any:
        path = self.path.replace("cached", "stale")
        return self.machine.http("GET", f"{path}&dc={member}", token=self.token)

    def has_arrived(self, members: list[str], cut: set[str]) -> bool:
        rows, gaps = self.expected(members, cut)
        response = self.watcher.last
        where = self.machine.name, self.token, self.path
        assert response, (where, response.body)
        assert missing(response) == gaps, where
        assert _unmarked(response.json(), gaps) == _merged(rows, self.path), where
        return True


def _rows(document: Any, member: str) -> list[Any]:
    if isinstance(document, dict):
        return [row for row in document.items() if member != BRANCH or row[0] == LISTED]
    return [row | {"Datacenter": member} if "CheckID" in row else row for row in document]


def _merged(rows: list[Any], path: str) -> Any:
    if "services" not in path:
        return rows
    return {name: {tag for key, tags in rows if key == name for tag in tags} for name, _ in rows}


def _unmarked(document: Any, gaps: list[str]) -> Any:
    """Removes the critical checks of silent members, which exactly their instances must have."""
    if isinstance(document, dict):
        return {name: set(tags) for name, tags in document.items()}
    for row in document:
        if "Checks" in row and row["Node"]["Datacenter"] in gaps:
            mark = row["Checks"].pop()
            assert (mark["CheckID"], mark["Status"]) == (SILENT, "critical")
    return [
        row
        for row in document
        if not (row.get("CheckID", "").startswith(SILENT) and row["Datacenter"] in gaps)
    ]


class GroupHistory:
    """The events, and what follows from them for the readers."""

    def __init__(self, federation: Federation, seed: int) -> None:
        self._federation = federation
        self._random = random.Random(seed)
        self._hub = federation["s1"]
        self.members = list(SERVERS)
        self.away = ""
        for name in SERVERS.values():
            register(federation[name], Tags=["a"])
            register(federation[name], "db", "n2")
        self._snapshot = federation.snapshot("dc2")
        self._policy = self._hub.put("/v1/acl/policy", {"Name": "changing", "Rules": READ_ALL})
        links = {"Policies": [{"Name": "changing"}]}
        self._changing = self._hub.put("/v1/acl/token", links)["SecretID"]
        local = self._hub.put("/v1/acl/token", links | {"Local": True})["SecretID"]
        self._hub.run("intention create branches:till web")
        self._write_entry()
        federation.until(lambda: federation["u1"].get("/v1/config/datacenter-group/eu"))
        federation.sleep(2)
        callers = [("c1", federation.token), ("s1", self._changing), ("c1", local), ("s1", "")]
        self.readers = [
            self._reader(name, token, path)
            for name, token in callers
            for path in self._random.sample(PATHS, 3)
        ]
        self.readers += [self._reader("u1", federation["u1"].token, path) for path in PATHS[:5:2]]
        self._local = local

    def _reader(self, name: str, token: str, path: str) -> Reader:
        machine = self._federation[name]
        return Reader(machine, token, path, Watcher(machine, f"{path}&dc=eu", token))

    def _write_entry(self) -> None:
        entry = group_entry(Datacenters=self.members, BranchServices=[LISTED])
        self._hub.put("/v1/config", entry)

    def change_instance(self) -> None:
        pick = self._random.choice
        server = self._federation[pick(list(SERVERS.values()))]
        node = pick(("n1", "n2", "n3"))
        if self._random.random() < 0.3:
            server.put("/v1/catalog/deregister", {"Node": node})
        else:
            status = pick(("passing", "warning", "critical"))
            register(server, pick(("web", "web", "db")), node, status, Tags=[pick("ab")])

    def cut_or_heal(self) -> None:
        self._federation.heal()
        self.away = "" if self.away else "dc2"
        for other in ("dc1", "dc3") if self.away else ():
            self._federation.cut_link(other, self.away)

    def restore(self) -> None:
        if not self.away:
            self._federation["t1"].run(f"snapshot restore -access=restore {self._snapshot}")

    def change_policy(self) -> None:
        rules = self._random.choice([text for text in RULES if text != self._policy["Rules"]])
        path = f"/v1/acl/policy/{self._policy['ID']}"
        self._policy = self._hub.put(path, self._policy | {"Rules": rules})
        for reader in self.readers:
            if reader.token in (self._changing, self._local):
                reader.known.clear()

    def change_members(self) -> None:
        self.members = ["dc1", "dc3"] if "dc2" in self.members else list(SERVERS)
        self._write_entry()
        for reader in self.readers:
            reader.known.pop("dc2", None)

    def settle(self) -> None:
        cut = {self.away} - {""}
        for reader in self.readers:
            self._federation.until(lambda r=reader: r.has_arrived(self.members, cut), SETTLE_S)


@starts_from(member_and_branch)
@pytest.mark.parametrize(
    "seed",
    [pytest.param(n, marks=pytest.mark.explore if n else pytest.mark.ci) for n in range(12)],
)
def test_a_group_responds_as_its_members_do(federation: Federation, seed: int) -> None:
    history = GroupHistory(federation, seed)
    events = [
        *[history.change_instance] * 5,
        *[history.cut_or_heal, history.change_members] * 2,
        history.restore,
        history.change_policy,
    ]
    history.settle()
    for event in random.Random(seed).sample(events, len(events)):
        print(f"{federation.now:.1f} {event.__name__}")
        event()
        history.settle()
    for reader in history.readers:
        responses = [response for _, response in reader.watcher.responses]
        assert len(responses) <= 3 * len(events), "a watcher has spun"
        for before, after in pairwise(responses):
            is_same = (before.body, missing(before)) == (after.body, missing(after))
            assert index_of(after) > index_of(before) or is_same
