"""The memory and the times of a branch's machine with many devices, from the packages. It needs root.

    python -m bench.devices [--counts 200] [--added]

One `config apply` at the hub declares the devices, and the time runs until the hub sees all as served and
has called the last one. With `--added`, a shell loop runs `services add -external` on the machine instead.
One program on another host plays all devices. Memory is anonymous memory, without mapped files. The CPU time
is that of the machine's agent, gateway and shared Envoy.
"""

import argparse
import re
import tempfile
import time
from pathlib import Path

from tests.e2e.bare_machines import SLOW_S, STAND_INS, install, packages_in
from tests.e2e.factory_devices import asked, entry_file
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen

DEVICE_PORT = 7000
SHARED_UNIT = "proconsul-sidecar@_external"
LOOP_S_MAX = 1800.0
SETTLING_S = 10.0


def _memory_mib(machine: Machine, unit: str) -> float:
    rollup = machine.types(f"cat /proc/$(systemctl show -P MainPID {unit})/smaps_rollup")
    return int(re.findall(r"(?m)^Anonymous: +(\d+) kB", rollup)[0]) / 1024


def _cpu_s(machine: Machine) -> float:
    """Returns the time of the agent, the gateway and the shared Envoy, whose unit may not run yet."""
    pids = machine.types(f"systemctl show -P MainPID proconsul{{,-gateway}} {SHARED_UNIT}").split()
    rows = (machine.types(f"cat /proc/{pid}/stat").split() for pid in pids if pid != "0")
    return sum(int(row[13]) + int(row[14]) for row in rows) / 100


def _seconds(machine: Machine, command: str) -> float:
    began = time.monotonic()
    machine.types(command, LOOP_S_MAX)
    return time.monotonic() - began


def _set_up(hub: Machine, box: Machine, devices: Machine, counts: list[int]) -> None:
    devices.types(f"python3 -S {STAND_INS}/factory 1 > factory.log 2>&1 & disown")
    hub.types("hostname hub; proconsul setup -role server,gateway; mkdir policy", SLOW_S)
    invitation = hub.types(f"proconsul federation invite f2 -branch -devices {devices.address}")
    (line,) = set(re.findall(r"proconsul1_\S+", invitation))
    box.types(f"hostname box; proconsul setup -join - -role server,gateway <<< {line}", SLOW_S)
    hub.types("proconsul intention create scada '*'")
    for count in counts:
        hub.types(f"proconsul intention create dc:dc1/scada dc:f2/plc{count}")
    upstreams = " ".join(f"-upstream plc{count}.f2:{5000 + count}" for count in counts)
    hub.types(f"proconsul services add scada {upstreams}", SLOW_S)


def _call(hub: Machine, number: int) -> None:
    until_seen(hub, asked(5000 + number), r"\[1 at", SLOW_S)


def _declare(hub: Machine, address: str, count: int) -> None:
    device = {"Address": address, "Ports": [str(DEVICE_PORT)], "Protocol": "tcp"}
    hub.types(entry_file("policy/f2.json", "f2", {f"plc{n + 1}": device for n in range(count)}))
    hub.types("proconsul config apply policy < /dev/null", SLOW_S)
    _call(hub, count)
    hub.types("until proconsul machines devices f2 > served; do sleep 0.5; done", LOOP_S_MAX)


def _add(box: Machine, address: str, before: int, count: int) -> None:
    add = f"proconsul services add plc$n -external {address}:{DEVICE_PORT} -protocol tcp"
    box.types(f"(for n in $(seq {before + 1} {count}); do {add} > added || exit; done)", LOOP_S_MAX)


def measure(machines: list[Machine], counts: list[int], *, are_added: bool) -> None:
    """Prints a row for each count. The devices of a row stay for the next, and the times add up."""
    hub, box, devices = machines
    _set_up(hub, box, devices, counts)
    agent_mib = _memory_mib(box, "proconsul")
    print(
        "| Devices | Envoy, MiB | The agent's growth, MiB | Until all work, s | CPU, s | `status`, s"
        " | A restart of Envoy, s |"
    )
    print("|---:|---:|---:|---:|---:|---:|---:|")
    working_s = 0.0
    cpu_s = 0.0
    for before, count in zip([0, *counts], counts, strict=False):
        cpu_s -= _cpu_s(box)
        working_s -= time.monotonic()
        if are_added:
            _add(box, devices.address, before, count)
        else:
            _declare(hub, devices.address, count)
        working_s += time.monotonic()
        cpu_s += _cpu_s(box)
        time.sleep(SETTLING_S)
        envoy_mib = _memory_mib(box, SHARED_UNIT)
        growth_mib = _memory_mib(box, "proconsul") - agent_mib
        status_s = _seconds(box, "proconsul status > status || { grep -v served status; false; }")
        restart_s = _seconds(box, f"systemctl restart {SHARED_UNIT}")
        _call(hub, count)
        print(
            f"| {count} | {envoy_mib:.0f} | {growth_mib:.0f} | {working_s:.0f} | {cpu_s:.1f}"
            f" | {status_s:.1f} | {restart_s:.1f} |",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--counts", type=int, nargs="+", default=[200], help="up to 256")
    parser.add_argument("--added", action="store_true", help="use `services add`, and no entry")
    arguments = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        some_machines(Path(directory), (1, 2, 3), only_gateways((1,), (2, 3))) as machines,
    ):
        install(machines[:2], packages_in(Path(directory)))
        measure(machines, sorted(set(arguments.counts)), are_added=arguments.added)


if __name__ == "__main__":
    main()
