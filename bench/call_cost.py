"""What a call through sidecars and mesh gateways costs, with our configuration of Envoy and with Consul's.

    make bench NAME=calls CONSUL=path

Both use the same Envoy with one worker, and no ACLs. Consul 1.8 cannot configure that Envoy.
All processes share one machine, and the response is empty. The ratio of the direct call shows the noise.
"""

import argparse
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from bench import beside, mesh_traffic
from bench.mesh_support import federation
from bench.table.figures import Row, markdown

ROUTES = {
    "direct": mesh_traffic.APPLICATION_PORT,
    "two sidecars": mesh_traffic.LOCAL_PORT,
    "two sidecars and two gateways": mesh_traffic.MESH_PORT,
}


def measure(program: beside.Program, protocol: str) -> Iterator[tuple[str, float]]:
    """Starts two datacenters, and yields figures with their labels. Raises SystemExit if a call fails."""
    with ExitStack() as stack:
        caller, callee = (site.client for site in federation(stack, 1, 1, program=program))
        defaults = {"Kind": "service-defaults", "Name": "api", "Protocol": protocol}
        caller.call("PUT", "/v1/config", defaults)
        callee.call("GET", "/v1/config/service-defaults/api")  # Waits for the replication.
        mesh_traffic.start_application(stack)
        mesh_traffic.start_mesh(stack, caller, callee)
        for route, port in ROUTES.items():
            beside.until(partial(mesh_traffic.responds, port), f"{program.name}: a call, {route}")
        for route, port in ROUTES.items():
            for label, value in mesh_traffic.measure_port(port).items():
                yield f"{protocol.upper()}, {route}: {label}", value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--current", help="the path of Consul 2.0.4")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    programs = {"ours": beside.ours("ours", beside.ROOT)}
    if options.current:
        programs["current"] = beside.Program("current", (options.current,))
    rows: dict[str, Row] = {}
    for protocol in ("tcp", "http"):
        for name, program in beside.turns(programs, options.rounds):
            for label, value in measure(program, protocol):
                row = Row(label, less_is_better=label.endswith("microseconds"))
                rows.setdefault(label, row).add(name, value)
    titles = {name: program.title() for name, program in programs.items()}
    print(markdown(list(rows.values()), titles))


if __name__ == "__main__":
    main()
