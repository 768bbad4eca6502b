"""The generations of Consul's data model. `cluster.versions` assigns peers to them."""

from __future__ import annotations

from enum import IntEnum


class Level(IntEnum):
    """Which log entries, kinds and fields a server can store. Each level includes the lower ones."""

    CONSUL_1_8 = 1
    CONSUL_1_9 = 2
    """Adds system metadata, and intentions as config entries."""
    CONSUL_1_16 = 3
    """Adds virtual IPs, streaming, and most of today's kinds and fields."""
    PROCONSUL = 4
    """Adds the fields from after Consul 1.16, and our own kinds."""

    @property
    def label(self) -> str:
        """The servers of this level, as errors call them."""
        return ("Consul 1.8", "Consul 1.9 to 1.15", "Consul", "proconsul")[self - 1]
