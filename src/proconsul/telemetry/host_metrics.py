"""Measures the machine for `telemetry.enable_host_metrics`, under the names that later Consul versions use.

The figures come from proc(5) and statvfs(3). `runtime_metrics` measures the agent's own process.
"""

import asyncio
import logging
import os
from pathlib import Path

from proconsul.runtime import portable
from proconsul.telemetry.metrics import INTERVAL_S, Metrics

log = logging.getLogger("proconsul.agent")

_CPU_STATES = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")
"""The columns of /proc/stat. Later ones are included in these."""


class HostMetrics:
    """Sets gauges for memory, cores, uptime, and the disk of `data_dir` unless that is empty."""

    def __init__(self, metrics: Metrics, data_dir: str, proc: Path = Path(portable.PROC)) -> None:
        self._metrics = metrics
        self._data_dir = data_dir
        self._proc = proc
        self._ticks: dict[str, dict[str, int]] = {}
        """The last reading, by core and state."""

    async def run(self) -> None:
        """Measures until it is cancelled. A thread does that, since a disk may hang."""
        while True:
            await asyncio.to_thread(self.measure)
            await asyncio.sleep(INTERVAL_S)

    def measure(self) -> None:
        """Sets all gauges that can be read, and logs why the others cannot."""
        for part in (self._memory, self._cores, self._uptime, self._disk):
            try:
                part()
            except OSError as error:
                log.warning("telemetry.enable_host_metrics: a figure cannot be read: %s", error)

    def _rows(self, name: str) -> list[list[str]]:
        return [line.split() for line in (self._proc / name).read_text().splitlines()]

    def _memory(self) -> None:
        sizes = {row[0]: int(row[1]) * 1024 for row in self._rows("meminfo")}
        total = sizes["MemTotal:"]
        available = sizes["MemAvailable:"]
        gauge = self._metrics.gauge
        gauge("consul.host.memory.total", total)
        gauge("consul.host.memory.available", available)
        gauge("consul.host.memory.free", sizes["MemFree:"])
        gauge("consul.host.memory.used", total - available)
        gauge("consul.host.memory.used_percent", _percent(total - available, total))

    def _cores(self) -> None:
        gauge = self._metrics.gauge
        for core, *columns in self._rows("stat"):
            if not core.removeprefix("cpu").isdecimal():
                continue
            before = self._ticks.get(core, {})
            self._ticks[core] = dict(zip(_CPU_STATES, map(int, columns), strict=False))
            spent = {state: n - before.get(state, 0) for state, n in self._ticks[core].items()}
            whole = sum(spent.values())
            labels = (("cpu", core),)
            gauge("consul.host.cpu.total", _percent(whole - spent["idle"], whole), labels)
            for state in ("user", "system", "idle", "iowait"):
                gauge(f"consul.host.cpu.{state}", _percent(spent[state], whole), labels)

    def _uptime(self) -> None:
        self._metrics.gauge("consul.host.uptime", float(self._rows("uptime")[0][0]))

    def _disk(self) -> None:
        if not self._data_dir:
            return
        disk = os.statvfs(self._data_dir)
        labels = (("path", self._data_dir),)
        used = disk.f_blocks - disk.f_bfree
        used_inodes = disk.f_files - disk.f_ffree
        gauge = self._metrics.gauge
        gauge("consul.host.disk.size", disk.f_blocks * disk.f_frsize, labels)
        gauge("consul.host.disk.used", used * disk.f_frsize, labels)
        gauge("consul.host.disk.available", disk.f_bavail * disk.f_frsize, labels)
        gauge("consul.host.disk.used_percent", _percent(used, used + disk.f_bavail), labels)
        gauge("consul.host.disk.inodes_percent", _percent(used_inodes, disk.f_files), labels)


def _percent(part: int, whole: int) -> float:
    return 100 * part / whole if whole else 0.0
