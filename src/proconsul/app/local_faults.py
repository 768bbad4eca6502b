"""Notices a stopped unit or a missing firewall on this machine, and says so in gossip.

It only reads a few links, and needs neither root nor D-Bus. systemd keeps a link with the invocation ID of
each running unit. The agent relies on those only if its own is among them, which also shows that it is the
agent to which the units belong.

See docs/design/diagnosis.md.
"""

import asyncio
import os
from collections import Counter
from contextlib import suppress
from pathlib import Path

from proconsul.domain.diagnosis.local_faults import DEVICES, FAULTS_TAG, NO_RULES
from proconsul.domain.mesh.shared_envoy import SHARED_UNIT
from proconsul.gossip.pool import GossipPool
from proconsul.runtime.polling import next_poll
from proconsul.util import closed_upstreams
from proconsul.util.defaults import DEVICE_ADDRESSES_FILE

LOOK_S = 10.0
STOPPED_LOOKS = 3
"""A restart takes fewer looks: one finds no invocation, and the next a new one."""
ENABLED_UNITS = Path("/etc/systemd/system/multi-user.target.wants")
RUNNING_UNITS = Path("/run/systemd/units")
PAUSED_BY_UPGRADE = Path("/run/proconsul-firewall.paused-by-dpkg")
"""The package's scripts stop the firewall's unit for as long as apt works, which can be many minutes."""
_PREFIX = "proconsul-"
_FIREWALL = f"{_PREFIX}firewall.service"
"""It is not enabled, because the agent's unit starts it."""
_SHARED_ENVOY = f"{SHARED_UNIT}.service"
"""For declared devices it is not enabled either, because the firewall's unit starts it."""


def is_system_agent() -> bool:
    """Returns True if this process belongs to the unit `proconsul`."""
    return _invocation("proconsul.service") == (os.environ.get("INVOCATION_ID") or None)


class LocalFaults:
    """A unit counts as running if two successive looks find the same invocation, unlike in a crash loop."""

    def __init__(self, data_dir: Path) -> None:
        self._device_addresses = data_dir / DEVICE_ADDRESSES_FILE
        self._invocations: dict[str, str] = {}
        self._missed = Counter[str]()
        """For how many successive looks each unit has not counted as running."""

    async def publish(self, lan: GossipPool) -> None:
        """Keeps the tag current until it is cancelled. Raises `SerfError`."""
        while True:
            await next_poll(LOOK_S)
            faults = await asyncio.to_thread(self.look)
            if faults != lan.local().tags.get(FAULTS_TAG, ""):
                await lan.update_tags({FAULTS_TAG: faults})

    def look(self) -> str:
        """Returns the value of the tag."""
        units = {path.name for path in ENABLED_UNITS.glob(f"{_PREFIX}*.service")}
        if _needs_firewall_unit():
            units.add(_FIREWALL)
        with suppress(OSError):
            if self._device_addresses.stat().st_size:
                units.add(_SHARED_ENVOY)
        before = self._invocations
        self._invocations = {unit: _invocation(unit) for unit in units}
        self._missed = Counter(
            {
                unit: self._missed[unit] + 1
                for unit, invocation in self._invocations.items()
                if not invocation or invocation != before.get(unit)
            }
        )
        faults = {_word_for(unit) for unit, looks in self._missed.items() if looks >= STOPPED_LOOKS}
        if any(closed_upstreams.FILE.parent.glob(f"{closed_upstreams.MISSING_PREFIX}*")):
            faults.add(NO_RULES)
        return ",".join(sorted(faults))


def _word_for(unit: str) -> str:
    if unit == _SHARED_ENVOY:
        return DEVICES
    return unit.removeprefix(_PREFIX).removesuffix(".service").partition("@")[0]


def _needs_firewall_unit() -> bool:
    """Without rules it has nothing to restore, and in a container it may be unable to run."""
    has_rules = closed_upstreams.FILE.with_name(closed_upstreams.IN_USE).exists()
    return has_rules and not PAUSED_BY_UPGRADE.exists()


def _invocation(unit: str) -> str:
    """Returns "" if the unit is not running."""
    with suppress(OSError):
        return (RUNNING_UNITS / f"invocation:{unit}").readlink().name
    return ""
