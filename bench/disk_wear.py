"""What an idle shop, a cut shop and an idle hub of three servers write to disk, beside Consul. Needs root.

    .venv/bin/python -m bench.disk_wear [-settling 60] [-minutes 60] [-base DIRECTORY] [-alone]

Each machine has its own ext4 file system on a loop device, whose counters include the file system's journal.
Our machines come from `setup`, and their logs are on that disk. The shop is an outbound-only branch with a
gateway, a service and its sidecar. A second shop is the same, but its router drops all packets from the start
of the settling time. Consul runs plain servers without a federation, proxies or logs, which favours it.
`PROCONSUL_CURRENT_CONSUL_BIN` selects a later one than 1.8.7.

The output is a Markdown table, and the exit code is 1 if the goal is missed. A server writes more in its
first hour. A shorter measurement misses the hourly writes, which `test_idle_disks.py` counts.
"""

import argparse
import os
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, redirect_stdout
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench import beside
from bench.fleet import Fleet
from bench.sites.figure import Figure, print_table
from proconsul.dev import netns
from proconsul.dev.world import World
from tests.e2e.nat_sites import BOTH, NatSite, behind, start_router
from tests.e2e.setup_federation import WITH_BUILD, Node
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

GOAL_MB = 20
DAY_S = 86400
SECTOR_BYTES = 512
DISK_BYTES = 8 << 30
MKFS = "mkfs.ext4 -q -b 4096 -J size=16 -E lazy_itable_init=0,lazy_journal_init=0"
"""A lazy initialisation would write in the background."""
WORK = {
    "shop": "An idle shop",
    "cut": "A shop whose link is cut",
    "hub": "The busiest of a hub's three servers",
}


@dataclass(frozen=True)
class LoopDisk:
    """A mounted file system. `counters` is described in Linux's Documentation/block/stat.rst."""

    path: Path
    counters: Path

    def written(self) -> tuple[int, int]:
        """Writes the dirty pages, and returns the bytes and the flushes so far."""
        netns.run(["sync", "-f", str(self.path)])
        fields = self.counters.read_text().split()
        return int(fields[6]) * SECTOR_BYTES, int(fields[15])


def new_disk(stack: ExitStack, path: Path) -> LoopDisk:
    image = path.with_suffix(".image")
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    netns.run([*MKFS.split(), str(image)])
    path.mkdir()
    netns.run(["mount", "-o", "loop", str(image), str(path)])
    stack.callback(netns.run, ["umount", "--lazy", str(path)])
    device = path.stat().st_dev
    return LoopDisk(path, Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat"))


def start_ours(stack: ExitStack, directory: Path, source: Path) -> dict[str, list[LoopDisk]]:
    """Returns the disks by site, once both shops have called the hub, and one has lost its link."""
    disks = [new_disk(stack, directory / f"disk{number}") for number in range(5)]
    rules = only_gateways((1, 2, 3))
    machines = stack.enter_context(some_machines(directory, range(1, 6), rules))
    roles = (BOTH, "server", "server")
    hub = [
        Node(m, "dc1", f"s{m.number}", role) for m, role in zip(machines[:3], roles, strict=True)
    ]
    shops = []
    for router, name in zip(machines[3:], ("shop", "cut"), strict=True):
        start_router(router)
        shell = stack.enter_context(behind(router, directory / name, 100 + router.number))
        shops.append(NatSite(router, shell, name))
    for node, disk in zip((*hub, *shops), disks, strict=True):
        node.run(f"cd {disk.path}; PATH={Path(peers.envoy()).parent}:$PATH")
        node.run(f"BUILD={source}; {WITH_BUILD}")
    for node in hub:
        if error := node.set_up("" if node is hub[0] else _invite(hub[0])):
            raise SystemExit(error)
        node.run(f"export CONSUL_HTTP_TOKEN=$(cat {disks[0].path}/own/config/tokens/management)")
        node.wait_until_ready()
    fleet = Fleet(hub[0], 0)
    for shop in shops:
        fleet.join(shop)
    netns.run(netns.command(shops[1].router.namespace, ["iptables", "-I", "FORWARD", "-j", "DROP"]))
    return {"shop": disks[3:4], "cut": disks[4:], "hub": disks[:3]}


def _invite(first: Node) -> str:
    output = first.until("proconsul federation invite -role server dc1")
    return "-join " + re.findall(r"proconsul1_\S+", output)[0]


def start_consul(
    stack: ExitStack, directory: Path, consul: beside.Program
) -> dict[str, list[LoopDisk]]:
    """Returns the disks of a single server and of three, once both have a leader."""
    disks: dict[str, list[LoopDisk]] = {}
    for site, numbers in (("shop", [1]), ("hub", [2, 3, 4])):
        hosts = [f"127.0.87.{number}" for number in numbers]
        disks[site] = [new_disk(stack, directory / f"consul{number}") for number in numbers]
        config = {"server": True, "bootstrap_expect": len(hosts), "retry_join": hosts}
        for host, disk in zip(hosts, disks[site], strict=True):
            world = stack.enter_context(World.empty())  # The log is not on the measured disk.
            consul.start(world, host, {**config, "data_dir": str(disk.path / "data")})
        beside.until(partial(beside.leads, hosts[0]), f"Consul's {site} has a leader")
    return disks


def measure(
    source: Path, consul: beside.Program | None, settling_s: float, idle_s: float
) -> Iterator[Figure]:
    """Yields a figure for each site and program, which all idle at the same time."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        programs = {"proconsul": start_ours(stack, directory, source)}
        if consul:
            programs[consul.title()] = start_consul(stack, directory, consul)
        disks = [disk for sites in programs.values() for site in sites.values() for disk in site]
        time.sleep(settling_s)
        before = {disk: disk.written() for disk in disks}
        time.sleep(idle_s)
        after = {disk: disk.written() for disk in disks}
    for site, work in WORK.items():
        for program, sites in programs.items():
            if site not in sites:
                continue
            size, flushes = (
                max(after[disk][column] - before[disk][column] for disk in sites[site])
                for column in (0, 1)
            )
            mb = size / idle_s * DAY_S / 1e6
            result = f"{mb:.1f} MB a day in {flushes / idle_s * DAY_S:,.0f} flushes"
            goal = (f"At most {GOAL_MB} MB", mb <= GOAL_MB) if program == "proconsul" else ()
            yield Figure(f"{work}, {program}", result, *goal)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("-settling", type=float, default=60.0, help="minutes before it begins")
    parser.add_argument("-minutes", type=float, default=60.0, help="of the measurement")
    parser.add_argument("-base", type=Path, default=beside.ROOT, help="another work tree of ours")
    parser.add_argument("-alone", action="store_true", help="leave Consul out")
    flags = parser.parse_args()
    netns.check_available()
    consul = None
    if not flags.alone:
        path = os.environ.get("PROCONSUL_CURRENT_CONSUL_BIN") or peers.consul()
        consul = beside.Program("consul", (str(path),))
    figures = measure(flags.base.resolve() / "src", consul, flags.settling * 60, flags.minutes * 60)
    table = sys.stdout
    with redirect_stdout(sys.stderr):  # The machines print their commands.
        return print_table(figures, table)


if __name__ == "__main__":
    sys.exit(main())
