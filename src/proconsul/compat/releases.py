"""The capabilities of releases that do not announce any, and which releases may vote.

No other module compares the versions of peers. A Consul is credited only with what a run has shown it to
store. Those from 1.17 on that we have not tested count as 1.16.

See docs/design/compatibility.md.
"""

import re
from enum import StrEnum
from typing import NamedTuple

from proconsul.compat.capabilities import Capability
from proconsul.util.errors import ProconsulError

_TESTED = ((1, 8, 7), (1, 16, 4), (2, 0, 4))
_LAST_KNOWN = (1, 22)
"""The types of log entries are known up to this version."""
_UPGRADES_OF_KNOWN = ((2, 0), (2, 1))
"""HashiCorp documents rolling upgrades over two releases, so these must write a log that 1.22 can apply."""


class Release(NamedTuple):
    """Builds with equal capabilities."""

    label: str
    """The name that errors use."""
    capabilities: Capability

    def has(self, needed: Capability) -> bool:
        """Returns True if the release has all these capabilities."""
        return needed in self.capabilities

    @property
    def is_outdated(self) -> bool:
        """True for a release of ours that is older than `BASELINE`. It is False for Consul."""
        return self.has(Capability.OWN_KINDS) and not self.has(BASELINE.capabilities)


CONSUL_1_8 = Release(
    "Consul 1.8", Capability.LEGACY_ACLS | Capability.LEGACY_INTENTIONS | Capability.LEGACY_RULES
)
CONSUL_1_9 = Release(
    "Consul 1.9 to 1.15",
    Capability.LEGACY_RULES | Capability.SYSTEM_METADATA | Capability.INTENTION_ENTRIES,
)
CONSUL_1_16 = Release(
    "Consul",
    Capability.SYSTEM_METADATA
    | Capability.INTENTION_ENTRIES
    | Capability.VIRTUAL_IPS
    | Capability.SCHEMA_1_16
    | Capability.PEERING,
)
CONSUL_2_0_4 = Release(
    "Consul 2.0.4",
    CONSUL_1_16.capabilities
    | Capability.SCHEMA_1_22
    | Capability.TEMPLATED_POLICIES
    | Capability.HOST_REWRITE_OPT_OUT
    | Capability.MESH_SCHEMA_2_1
    | Capability.SESSION_CHECKS
    | Capability.TOKEN_NAMES,
)
"""It lacks the fields that also name `BEYOND_CONSUL_2_0`. tests/golden/fields has the evidence."""
CONSUL_2_1 = Release("Consul 2.1", CONSUL_1_16.capabilities | Capability.FEATURE_GATES)
_IMPLIED = Capability.BEYOND_CONSUL_2_0
"""All releases of ours have this, although the older ones do not announce it."""
BASELINE_VERSION = "0.5.0"
"""The oldest release that we talk to."""
BASELINE = Release("an older proconsul", Capability(0xFD9F8E8FC7BFFFFFF) | _IMPLIED)
"""That release. A server of ours that lacks one of its capabilities is outdated."""
OUTDATED = Release(f"proconsul before {BASELINE_VERSION}", Capability(0x1C7BFFFFFF) | _IMPLIED)
"""The least that an agent of ours can read. We never credit an agent with more than it announces, so a
missing or malformed tag means this, and not `BASELINE`."""
THIS_BUILD = Release("proconsul", ~Capability.NONE)

UNGUARDED = Capability(0x7FFFF)
"""The capabilities that are older than guards. It is a part of the stored format, so never change it."""
GUARDED = ~(UNGUARDED | Capability.PEERING | Capability.FEATURE_GATES | _IMPLIED)
"""Data that need one of these capabilities say so (`domain.log.guard`), exactly as with `BASELINE`.
Peerings have no guard, because all builds store them, and Consul could not read a guarded entry.
Feature gates need none, because older builds refuse their record. Beside Consul, nothing has one."""


class Support(StrEnum):
    """Whether a version of Consul can share a quorum with us."""

    TESTED = "tested"
    EXPECTED = "expected to work"
    UNTESTED = "untested"
    """Only its public documentation says that it can."""
    REFUSED = "refused"


def _numbers(version: str) -> tuple[int, ...]:
    found = re.search(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})", version)
    return tuple(map(int, found.groups())) if found else ()


def support_of(version: str) -> Support:
    """Classifies a version of Consul, such as `1.16.4`, or a `build` tag, such as `1.16.4+ent:abc`."""
    numbers = _numbers(version)
    if "+ent" in version or not numbers:
        return Support.REFUSED
    if numbers in _TESTED:
        return Support.TESTED
    if has_unknown_formats(version):
        return Support.UNTESTED if numbers[:2] in _UPGRADES_OF_KNOWN else Support.REFUSED
    return Support.EXPECTED


def has_unknown_formats(version: str) -> bool:
    """Returns True if this version of Consul is later than all whose stored data we know."""
    return _numbers(version)[:2] > _LAST_KNOWN


def consul_release(*versions: str) -> Release:
    """Returns the release of a version of Consul, or the one that several versions all count as."""
    found = set(map(_numbers, versions))
    if found == {(2, 0, 4)}:
        return CONSUL_2_0_4
    numbers = min(found)
    if numbers >= (2, 1):
        return CONSUL_2_1
    if numbers >= (1, 16):
        return CONSUL_1_16
    return CONSUL_1_9 if numbers >= (1, 9) else CONSUL_1_8


def snapshot_reader(version: str) -> Release:
    """Returns the release of Consul for which an operator saves a snapshot. Raises `ProconsulError`."""
    if not re.fullmatch(r"v?(1\.16\.\d{1,9}|2\.0\.4)", version):
        raise ProconsulError(
            f"a snapshot cannot be saved for Consul {version[:40]!r}: name 2.0.4 or a version such as "
            "1.16.4. Without a version, it is safe for every Consul from 1.16 on"
        )
    return consul_release(version)


def is_consul_2(version: str) -> bool:
    """Returns True for Consul 2.0 and later."""
    return _numbers(version) >= (2, 0)


def has_peering_service(version: str) -> bool:
    """Returns True if the servers of this version of Consul serve cluster peering by default."""
    return _numbers(version) >= (1, 14)


def proconsul_release(announced: Capability | None) -> Release:
    """Returns the release of an agent of ours. Each one has at least the capabilities of `OUTDATED`."""
    capabilities = OUTDATED.capabilities | (announced or Capability.NONE)
    if capabilities == THIS_BUILD.capabilities:
        return THIS_BUILD
    is_supported = BASELINE.capabilities in capabilities
    return Release(BASELINE.label if is_supported else OUTDATED.label, capabilities)


def announced_by(tag: str) -> Capability:
    """Returns the capabilities in a tag of ours. A missing or malformed one means those of `OUTDATED`."""
    return proconsul_release(Capability.from_tag(tag)).capabilities
