"""Replaces the disks of servers by empty ones, by old backups and by copies (docs/design/consensus.md).

It leaves out what no server can survive or detect: the loss of a whole quorum's data, and an old disk that
looks intact because it was reverted block by block.
"""

from proconsul.domain.operator.standing import EMPTY, INTACT
from proconsul.raft.core.membership import quorum, voters
from tests.support.raftsim.disk import SimDisk
lazy from tests.support.raftsim.server import SimServer
lazy from tests.support.raftsim.world import SimWorld

KINDS = ("emptied disk", "old disk", "copied disk")
"""A world has these faults only if its `focus` names them."""


class WrongDisks:
    """The backups of a world's disks, and the rule for which disk may be lost."""

    def __init__(self, world: SimWorld) -> None:
        self._world = world
        self._backups: dict[str, list[SimDisk]] = {name: [] for name in world.names}

    def back_up(self) -> None:
        """Copies the disks of all servers."""
        for name, server in self._world.servers.items():
            self._backups[name].append(server.disk.copied())

    def may_lose(self, server: SimServer) -> bool:
        """Returns True if every quorum of the servers' configurations keeps another intact disk."""
        servers = self._world.servers.values()
        lost = {row.name for row in servers if row is server or row.disk.state != INTACT}
        return all(
            sum(voter.id in lost for voter in voters(configuration)) < quorum(configuration)
            for row in servers
            for configuration in (row.core.state.members.latest, row.core.state.members.committed)
        )

    def has_intact_quorum(self) -> bool:
        """Returns True if both configurations of the latest log have a quorum of intact logs."""
        servers = self._world.servers.values()
        intact = {row.name for row in servers if row.disk.state == INTACT and any(row.disk.last())}
        members = max(servers, key=lambda row: row.disk.last()).core.state.members
        return all(
            sum(voter.id in intact for voter in voters(configuration)) >= quorum(configuration)
            for configuration in (members.latest, members.committed)
            if configuration.servers or not intact
        )

    def replace(self, server: SimServer, kind: str) -> None:
        """Gives a stopped server a disk of one of the `KINDS`."""
        rng = self._world.rng
        backups = self._backups[server.name]
        self._world.checks.loses_disk(server)
        server.lost_disks.append(server.disk)
        if kind == "emptied disk":
            server.disk = SimDisk(rng)
            server.disk.state = EMPTY
        elif kind == "old disk" and backups:
            server.disk = rng.choice(backups).copied()
        else:
            server.disk = server.disk.copied()
        self._world.note(f"{server.name}: {kind}, which ends at {server.disk.last()}")
