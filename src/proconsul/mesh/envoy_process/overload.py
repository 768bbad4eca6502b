"""Lets an API gateway shed load before it runs out of memory.

The thresholds are those of "Configuring Envoy as an edge proxy" in Envoy's documentation.
"""

from __future__ import annotations

import os
from typing import Any

_MONITOR = "envoy.resource_monitors.fixed_heap"
_ACTIONS = {"shrink_heap": 0.95, "stop_accepting_requests": 0.98}


def heap_limit_bytes() -> int:
    """Returns half of the machine's memory, which leaves the rest to the agent and to socket buffers."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2


def limit_heap(manager: dict[str, Any], heap_bytes_max: int) -> None:
    """Adds the limit to the `overload_manager` of a bootstrap in JSON."""
    config = {
        "@type": "type.googleapis.com/envoy.extensions.resource_monitors.fixed_heap.v3.FixedHeapConfig",
        "max_heap_size_bytes": heap_bytes_max,
    }
    manager.setdefault("resource_monitors", []).append({"name": _MONITOR, "typed_config": config})
    manager["actions"] = [
        {
            "name": f"envoy.overload_actions.{action}",
            "triggers": [{"name": _MONITOR, "threshold": {"value": share}}],
        }
        for action, share in _ACTIONS.items()
    ]
