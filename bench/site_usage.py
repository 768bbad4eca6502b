"""The CPU time and memory of the programs in a network namespace, as if it were a machine of its own.

Reading them needs root, and wakes none of the programs.
"""

import mmap
import re
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from bench.beside import Running
from proconsul.dev import netns

AGENT = "the agent"
ENVOYS = "Envoys"
OTHERS = "other processes"
_MAPPING = re.compile(r"(?ms)^([0-9a-f]+)-([0-9a-f]+) .*?^Rss: +(\d+)")
_PRESENT = 1 << 63
_FRAME_MASK = (1 << 55) - 1


def resident_processes(namespace: str) -> dict[int, str]:
    """Returns the group of each pid, without the shells that stand in for systemd."""
    groups = {}
    for pid in map(int, netns.run(["ip", "netns", "pids", namespace]).split()):
        with suppress(OSError):
            match Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]:
                case [] | ["bash", *_] | [*_, "services", "firewall"]:
                    pass
                case [program, *_] if program.endswith("envoy"):
                    groups[pid] = ENVOYS
                case arguments:
                    groups[pid] = AGENT if "agent" in arguments else OTHERS
    return groups


def cpu_s(processes: Mapping[int, str]) -> dict[str, float]:
    """Returns the CPU time of each group. Raises `OSError` if a process has ended."""
    return _by_group((group, Running("", pid).cpu_s()) for pid, group in processes.items())


def pss_mib(processes: Mapping[int, str]) -> dict[str, float]:
    """Returns the proportional set size of each group, with each page divided only among these processes.

    The kernel's own figure also gives shares of programs and libraries to the rest of the host.
    """
    frames = {pid: [*_page_frames(pid)] for pid in processes}
    users = Counter(frame for mapped in frames.values() for frame in mapped)
    if 0 in users:
        raise SystemExit("The kernel shows page frames only with CAP_SYS_ADMIN, so run as root")
    return _by_group(
        (processes[pid], sum(mmap.PAGESIZE / users[frame] for frame in mapped) / 2**20)
        for pid, mapped in frames.items()
    )


def _page_frames(pid: int) -> Iterator[int]:
    """Yields the physical page of each resident page, as proc_pid_pagemap(5) describes."""
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
        for start, end, resident_kib in _MAPPING.findall(Path(f"/proc/{pid}/smaps").read_text()):
            if int(resident_kib):
                first, last = (int(address, 16) // mmap.PAGESIZE for address in (start, end))
                pagemap.seek(first * 8)
                entries = array("Q", pagemap.read((last - first) * 8))
                yield from (entry & _FRAME_MASK for entry in entries if entry & _PRESENT)


def _by_group(figures: Iterable[tuple[str, float]]) -> dict[str, float]:
    totals = dict.fromkeys((AGENT, ENVOYS, OTHERS), 0.0)
    for group, figure in figures:
        totals[group] += figure
    return totals
