"""The memory and the times of a branch's machine with many devices, from the packages. It needs root.

    python -m bench.devices [--counts 20 200]

A shell loop adds the devices with `services add -external`, and each command waits until its device works.
One program plays all devices. Memory is anonymous memory, without mapped files.
"""

import argparse
import re
import tempfile
import time
from pathlib import Path

from tests.e2e.bare_machines import SLOW_S, install, packages_in
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen

DEVICE_PORT = 7000
SHARED_UNIT = "proconsul-sidecar@_external"
LOOP_S_MAX = 1800.0
SETTLING_S = 10.0


def _memory_mib(machine: Machine, unit: str) -> float:
    rollup = machine.types(f"cat /proc/$(systemctl show -P MainPID {unit})/smaps_rollup")
    return int(re.findall(r"(?m)^Anonymous: +(\d+) kB", rollup)[0]) / 1024


def _seconds(machine: Machine, command: str) -> float:
    began = time.monotonic()
    machine.types(command, LOOP_S_MAX)
    return time.monotonic() - began


def _set_up(hub: Machine, box: Machine) -> None:
    hub.types("hostname hub; proconsul setup -role server,gateway", SLOW_S)
    (line,) = set(
        re.findall(r"proconsul1_\S+", hub.types("proconsul federation invite f2 -branch"))
    )
    box.types(f"hostname box; proconsul setup -join - -role server,gateway <<< {line}", SLOW_S)
    box.types(f"systemd-run -u devices /usr/local/sbin/traffic serve {DEVICE_PORT}")
    hub.types("proconsul intention create scada '*'")


def _call(hub: Machine, number: int) -> None:
    hub.types(f"proconsul services add scada -upstream plc{number}.f2:{5000 + number}", SLOW_S)
    until_seen(hub, f"curl -sm 5 127.0.0.1:{5000 + number} || sleep 1", "box:", SLOW_S)


def measure(hub: Machine, box: Machine, counts: list[int]) -> None:
    """Prints a row for each count. The devices of a row stay for the next."""
    _set_up(hub, box)
    agent_mib = _memory_mib(box, "proconsul")
    print(
        "| Devices | Envoy, MiB | The agent's growth, MiB | Adding all, s | `status`, s"
        " | A restart of Envoy, s |"
    )
    print("|---:|---:|---:|---:|---:|---:|")
    adding_s = 0.0
    for before, count in zip([0, *counts], counts, strict=False):
        add = f"proconsul services add plc$n -external 127.0.0.1:{DEVICE_PORT} -protocol tcp"
        loop = f"(for n in $(seq {before + 1} {count}); do {add} > added || exit; done)"
        adding_s += _seconds(box, loop)
        _call(hub, count)
        time.sleep(SETTLING_S)
        envoy_mib = _memory_mib(box, SHARED_UNIT)
        growth_mib = _memory_mib(box, "proconsul") - agent_mib
        status_s = _seconds(box, "proconsul status > status || { grep -v healthy status; false; }")
        restart_s = _seconds(box, f"systemctl restart {SHARED_UNIT}")
        _call(hub, count)
        print(
            f"| {count} | {envoy_mib:.0f} | {growth_mib:.0f} | {adding_s:.0f}"
            f" | {status_s:.1f} | {restart_s:.1f} |",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--counts", type=int, nargs="+", default=[20, 200], help="up to 256")
    counts = sorted(set(parser.parse_args().counts))
    with (
        tempfile.TemporaryDirectory() as directory,
        some_machines(Path(directory), (1, 2), only_gateways((1,), (2,))) as (hub, box),
    ):
        install([hub, box], packages_in(Path(directory)))
        measure(hub, box, counts)


if __name__ == "__main__":
    main()
