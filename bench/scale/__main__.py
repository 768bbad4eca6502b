"""Measures scale: many real clients beside Consul's, and how our costs grow with size.

    .venv/bin/python -m bench.scale [--small] [--only clients|growth] [--consul PATH]

It prints the figures as Markdown tables.
"""

import argparse
import os

from bench import beside
from bench.scale import clients, growth
from bench.scale.series import rounded


def compare_clients(consul: str, count: int) -> None:
    """Prints the figures of a datacenter with `count` clients, ours beside Consul's."""
    ours = clients.measure(beside.ours("ours", beside.ROOT), count)
    theirs = clients.measure(beside.Program("consul", (consul,)), count)
    print(f"| {count} clients | proconsul | Consul |\n|---|---:|---:|")
    for label, value in ours.items():
        print(f"| {label} | {rounded(value)} | {rounded(theirs[label])} |")
    print(flush=True)


def main() -> None:
    parser = argparse.ArgumentParser()
    consul = os.environ.get("PROCONSUL_CONSUL_BIN", str(beside.ROOT / ".peers/root/usr/bin/consul"))
    parser.add_argument("--consul", default=consul)
    parser.add_argument("--small", action="store_true", help="only try the benchmark out")
    parser.add_argument("--only", choices=("clients", "growth"))
    options = parser.parse_args()
    if options.only != "growth":
        compare_clients(options.consul, 5 if options.small else 100)
    if options.only != "clients":
        print(growth.markdown(growth.measure(options.small)), end="")


if __name__ == "__main__":
    main()
