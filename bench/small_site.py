"""What a site costs on a small machine, beside Nebula. It needs root, and `scripts/get-nebula`.

    python -m bench.small_site [--base another/checkout] [--minutes 6] [--alone]

Each column is a hub, and a site behind a router that translates addresses and forwards no port. The hub calls
the site's one TCP service. Ours is an outbound-only branch that `proconsul setup` has made, with TLS and
default deny. Nebula has the settings of Debian's example, and its hub is the lighthouse.

The figures cover all resident processes of the site except the service. Ours are the agent, the Envoys of the
gateway and of the sidecar, the gateway's splicer, and the firewall's helper. Python runs as in the packages,
with bytecode and without `site`. The firewall has no rules, and the command that its helper runs every ten
minutes is not counted.

After a first call and a pause, all sites idle at the same time, and nothing asks them anything. Traffic is
counted at the site's interface, in both directions and with all headers. Memory is read after that. It is the
PSS of a site alone on its machine: each physical page that the site's processes map counts once and in full,
whatever else on this host shares it.

Then the hubs take turns with new connections and downloads. The first byte is a median, with both tunnels
open and a pause before each call. The CPU for a GB is that of the sending site, without the hub's.

The links are virtual, with no delay and no loss. They pass TCP in segments of up to 64 kB, as a network card
with offloading does, while this Nebula makes system calls for each packet of 1,300 bytes. So the CPU for a GB
favours us on a machine without offloading, and says nothing about later releases of Nebula.
"""

import argparse
import compileall
import json
import socket
import statistics
import sys
import sysconfig
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import AbstractContextManager, contextmanager, redirect_stdout, suppress
from functools import partial
from multiprocessing import Manager
from pathlib import Path
from typing import NamedTuple

from bench import site_usage
from bench.beside import ROOT
from bench.idle import APPLICATION_PORT, MINUTE_S, MONTH_S
from bench.links import CHUNK
from proconsul.dev import netns
from proconsul.dev.waiting import until
from tests.e2e.nat_sites import behind, nat_sites, start_router
from tests.e2e.setup_federation import HEAL_S
from tests.e2e.typed_machines import Machine, some_machines

NEBULA = ROOT / ".peers/nebula/usr/bin"
NEBULA_PORT = 4242
NEBULA_HUB = "192.168.100.1"
NEBULA_SITE = "192.168.100.2"
UPSTREAM_PORT = 5000
SETTLING_S = 60.0
CONNECTIONS = 200
DOWNLOADS = 10
DOWNLOAD_BYTES = 100_000_000
CONNECTION_PAUSE_S = 0.03
"""It lets a tunnel replace the connection that the last call has taken."""
# The helper writes to /run and /etc, so it gets copies of its own.
_FIREWALL_HELPER = """mount -t tmpfs none /run && mkdir /run/upper /run/work &&
mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work none /etc &&
mkdir -p /etc/proconsul && mount -t tmpfs none /etc/proconsul &&
{ proconsul services firewall -watch > firewall.log 2>&1 & }"""


class Sites(NamedTuple):
    hub: Machine
    site: Machine
    service: tuple[str, int]
    """The address at which the hub's programs reach the site's service."""


type Network = Callable[[Path], AbstractContextManager[Sites]]
type Column = dict[str, float]


@contextmanager
def branch(tree: Path, directory: Path) -> Iterator[Sites]:
    """Runs the source of a work tree."""
    compileall.compile_dir(tree / "src", quiet=1)
    with nat_sites(directory, "shop", build=tree / "src") as (hub, (shop,)):
        path = f"$BUILD:{sysconfig.get_path('purelib')}"
        shop.run(f'proconsul() {{ PYTHONPATH={path} python -PS -m proconsul "$@"; }}')
        shop.join(hub, "-branch -outbound-only -service till")
        hub.run("proconsul intention create dc:dc1/office till")
        shop.add_service(f"till -port {APPLICATION_PORT}")
        hub.add_service(f"office -upstream till.shop:{UPSTREAM_PORT}")
        shop.run(_FIREWALL_HELPER)
        yield Sites(hub.shell, shop.shell, ("127.0.0.1", UPSTREAM_PORT))


@contextmanager
def nebula(directory: Path) -> Iterator[Sites]:
    with some_machines(directory, (1, 2)) as (hub, router):
        start_router(router)
        router.types(f"iptables -A FORWARD -i bridge -p udp --dport {NEBULA_PORT} -j ACCEPT")
        with behind(router, directory / "shop", 102) as site:
            hub.types(f"{NEBULA}/nebula-cert ca -name bench")
            for machine, address in ((hub, NEBULA_HUB), (site, NEBULA_SITE)):
                config = _nebula_config(hub, is_lighthouse=machine is hub)
                (machine.directory / "config.yml").write_text(json.dumps(config))
                machine.types(
                    f"{NEBULA}/nebula-cert sign -name host{machine.number} -ip {address}/24"
                    f" -ca-crt {hub.directory}/ca.crt -ca-key {hub.directory}/ca.key"
                    " -out-crt host.crt -out-key host.key &&"
                    f" {{ {NEBULA}/nebula -config config.yml > nebula.log 2>&1 & }}"
                )
            yield Sites(hub, site, (NEBULA_SITE, APPLICATION_PORT))


def _nebula_config(hub: Machine, *, is_lighthouse: bool) -> dict[str, object]:
    """Returns what Debian's example sets beyond the defaults, with our addresses and port."""
    return {
        "pki": {"ca": f"{hub.directory}/ca.crt", "cert": "host.crt", "key": "host.key"},
        "static_host_map": {} if is_lighthouse else {NEBULA_HUB: [f"{hub.address}:{NEBULA_PORT}"]},
        "lighthouse": {
            "am_lighthouse": is_lighthouse,
            "interval": 60,
            "hosts": [] if is_lighthouse else [NEBULA_HUB],
        },
        "listen": {"host": "0.0.0.0", "port": NEBULA_PORT},
        "punchy": {"punch": True},
        "firewall": {
            "outbound": [{"port": "any", "proto": "any", "host": "any"}],
            "inbound": [{"port": APPLICATION_PORT, "proto": "tcp", "host": "any"}],
        },
    }


def _serve(listener: socket.socket) -> None:
    """A request is the size of its response."""
    while True:
        with listener.accept()[0] as caller, suppress(OSError):
            size = int(caller.recv(99) or 0)
            for offset in range(0, size, len(CHUNK)):
                caller.sendall(CHUNK[: size - offset])


def _download(sites: Sites, size: int) -> float:
    """Returns the seconds for a new connection and its whole response. Raises `OSError`."""
    with netns.entered(sites.hub.namespace):
        connection = socket.socket()
    with connection:
        connection.settimeout(10)
        began = time.monotonic()
        connection.connect(sites.service)
        connection.sendall(b"%d" % size)
        while size:
            if not (data := connection.recv(min(size, 1 << 20))):
                raise ConnectionError(f"{size} bytes of the response are missing")
            size -= len(data)
        return time.monotonic() - began


def _idle(site: Machine, processes: Mapping[int, str], idle_s: float) -> Column:
    before_bytes = netns.interface_bytes(site.namespace, "lan")
    before_s = site_usage.cpu_s(processes)
    time.sleep(idle_s)
    cpu_ms = {
        group: (used_s - before_s[group]) * 1000 * MINUTE_S / idle_s
        for group, used_s in site_usage.cpu_s(processes).items()
    }
    traffic_bytes = netns.interface_bytes(site.namespace, "lan") - before_bytes
    return {
        **_with_groups("Idle CPU, ms a minute", cpu_ms),
        **_with_groups("Memory (PSS), MiB", site_usage.pss_mib(processes)),
        "Idle traffic, MB a month": traffic_bytes * MONTH_S / idle_s / 1e6,
    }


def _with_groups(row: str, figures: Mapping[str, float]) -> Column:
    name, _, unit = row.partition(", ")
    parts = {f"{name} of {group}, {unit}": figure for group, figure in figures.items()}
    return {row: sum(figures.values())} | (parts if figures[site_usage.AGENT] else {})


def _own_turns(all_ready: threading.Barrier, place: int, count: int) -> Iterator[None]:
    """Yields while all other sites wait. Turns are short, so that other load meets all sites alike."""
    for turn in range(count * all_ready.parties):
        all_ready.wait()
        if turn % all_ready.parties == place:
            yield
    all_ready.wait()


def measure(network: Network, idle_s: float, all_ready: threading.Barrier, place: int) -> Column:
    """Measures one site. `place` is its turn among the parties of the barrier."""
    with (
        redirect_stdout(sys.stderr),
        tempfile.TemporaryDirectory() as directory,
        network(Path(directory)) as sites,
    ):
        with netns.entered(sites.site.namespace):
            listener = socket.create_server(("", APPLICATION_PORT))
        threading.Thread(target=_serve, args=(listener,), daemon=True).start()
        until(partial(_download, sites, 1), "the service responds", HEAL_S)
        all_ready.wait()
        time.sleep(SETTLING_S)
        processes = site_usage.resident_processes(sites.site.namespace)
        idle = _idle(sites.site, processes, idle_s)
        first_bytes_s = []
        for _ in _own_turns(all_ready, place, CONNECTIONS):
            time.sleep(CONNECTION_PAUSE_S)
            first_bytes_s.append(_download(sites, 1))
        download_cpu_s = 0.0
        for _ in _own_turns(all_ready, place, DOWNLOADS):
            download_cpu_s -= sum(site_usage.cpu_s(processes).values())
            _download(sites, DOWNLOAD_BYTES)
            download_cpu_s += sum(site_usage.cpu_s(processes).values())
    return {
        "CPU for a GB, s": download_cpu_s * 1e9 / (DOWNLOADS * DOWNLOAD_BYTES),
        **idle,
        "First byte of a new connection, ms": statistics.median(first_bytes_s) * 1000,
    }


def _measure_all(networks: Mapping[str, Network], idle_s: float) -> dict[str, Column]:
    # Each network needs a process, because the names of its namespaces contain the pid.
    with Manager() as manager, ProcessPoolExecutor(len(networks)) as pool:
        all_ready = manager.Barrier(len(networks))
        results = {
            name: pool.submit(measure, network, idle_s, all_ready, place)
            for place, (name, network) in enumerate(networks.items())
        }
        for result in as_completed(results.values()):
            if error := result.exception():
                all_ready.abort()
                raise error
        return {name: result.result() for name, result in results.items()}


def _cell(figure: float | None) -> str:
    return "" if figure is None else f"{figure:,.{1 if figure < 100 else 0}f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", type=Path, help="another work tree of ours, to compare with")
    parser.add_argument("--minutes", type=float, default=6, help="how long the sites idle")
    parser.add_argument("--alone", action="store_true", help="leave Nebula out")
    flags = parser.parse_args()
    networks: dict[str, Network] = {"proconsul": partial(branch, ROOT)}
    if flags.base:
        networks["base"] = partial(branch, flags.base.resolve())
    if not flags.alone:
        if not NEBULA.exists():
            parser.error("no Nebula in .peers: run scripts/get-nebula, or give --alone")
        version = netns.run([f"{NEBULA}/nebula", "-version"]).split()[-1]
        networks[f"Nebula {version}"] = nebula
    columns = _measure_all(networks, flags.minutes * MINUTE_S)
    titles = [*columns, "proconsul / base"] if flags.base else [*columns]
    print(f"| | {' | '.join(titles)} |\n|---|{'---:|' * len(titles)}")
    for row, figure in columns["proconsul"].items():
        cells = [_cell(column.get(row)) for column in columns.values()]
        if flags.base:
            cells.append(f"{figure / columns['base'][row]:.2f}")
        print(f"| {row} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
