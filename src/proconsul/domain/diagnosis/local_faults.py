"""The faults that only a machine itself can see, as its agent announces them in a gossip tag.

Gossip spreads a tag when it changes, so a healthy machine sends nothing. Every member can read it, so it
names no service. Tags are not authenticated, and nothing but findings rests on this one.
"""

from collections.abc import Iterator

from proconsul.domain.diagnosis.causes import units
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.mesh.shared_envoy import SHARED_UNIT

FAULTS_TAG = "faults"
"""It has some of the words below, separated by commas."""
NO_RULES = "rules"
DEVICES = "devices"
_FAULTS = {
    "gateway": (units.PROXY_STOPPED, "the unit proconsul-gateway is not running"),
    "sidecar": (units.PROXY_STOPPED, "the unit of a sidecar is not running"),
    DEVICES: (units.PROXY_STOPPED, f"the unit {SHARED_UNIT} of the devices is not running"),
    "edge": (units.STOPPED, "the unit proconsul-edge is not running"),
    "ssh": (units.STOPPED, "the unit proconsul-ssh is not running"),
    "dns": (units.STOPPED, "the unit proconsul-dns is not running"),
    "firewall": (units.STOPPED, "the unit proconsul-firewall is not running"),
    NO_RULES: (units.FIREWALL_MISSING, "the firewall's rules could not be installed"),
}
"""Apart from `NO_RULES` and `DEVICES`, a word is the part of a unit's name after `proconsul-`."""


def announced_faults(datacenter: str, node: str, tag: str) -> Iterator[Finding]:
    """Yields the findings for a machine's tag. It ignores the words of later releases."""
    words = tag.split(",")
    for word, (cause, reason) in _FAULTS.items():
        if word in words:
            yield cause.found(f"on {node}, {reason}", datacenter=datacenter, node=node)
