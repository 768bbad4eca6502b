"""Lets an API gateway, or the Envoy of devices, shed load before it runs out of memory.

Refusing new requests, as in "Configuring Envoy as an edge proxy" in Envoy's documentation, is not enough:
each accepted upload may still grow by 1 MiB (docs/design/calls.md).
"""

from typing import Any

from proconsul.runtime.portable import memory_limit_bytes

_MONITOR = "envoy.resource_monitors.fixed_heap"
_ACTIONS = {"shrink_heap": 0.95, "stop_accepting_requests": 0.98}
_SHED_POINTS = ("http1_server_abort_dispatch", "http2_server_go_away_and_close_on_dispatch")
"""At the limit, they close each connection that sends further bytes. Envoy ignores those that it lacks."""
_EVICTION = {
    "name": "envoy.overload_actions.reduce_timeouts",
    "triggers": [
        {"name": _MONITOR, "scaled": {"scaling_threshold": 0.5, "saturation_threshold": 0.8}}
    ],
    "typed_config": {
        "@type": "type.googleapis.com/envoy.config.overload.v3.ScaleTimersOverloadActionConfig",
        "timer_scale_factors": [{"timer": "HTTP_DOWNSTREAM_STREAM_IDLE", "min_timeout": "2s"}],
    },
}
"""It ends the requests that have been silent for longest, so that others need not be refused."""


def heap_limit_bytes() -> int:
    """Returns half of the machine's or container's memory. The agent and socket buffers get the rest."""
    return memory_limit_bytes() // 2


def limit_heap(manager: dict[str, Any], heap_bytes_max: int, *, can_shed: bool) -> None:
    """Adds the limit to the `overload_manager` of a bootstrap in JSON.

    `can_shed` is False for an Envoy that may not know the field `loadshed_points`.
    """
    _watch_heap(manager, heap_bytes_max)
    manager["refresh_interval"] = "0.1s"
    actions = (_from_share(f"overload_actions.{name}", share) for name, share in _ACTIONS.items())
    manager["actions"] = [_EVICTION, *actions]
    if can_shed:
        manager["loadshed_points"] = [
            _from_share(f"load_shed_points.{name}", 1.0) for name in _SHED_POINTS
        ]


def reset_large_streams(manager: dict[str, Any], heap_bytes_max: int) -> None:
    """Makes Envoy end the HTTP/2 streams with the largest buffers as its heap grows.

    Nothing slows down a device that sends datagrams faster than the link carries them, and Envoy keeps them
    all. At a fifth of the limit it resets streams of 128 MiB, and near the limit those of 1 MiB.
    """
    _watch_heap(manager, heap_bytes_max)
    scaled = {"scaling_threshold": 0.2, "saturation_threshold": 1.0}
    manager["buffer_factory_config"] = {"minimum_account_to_track_power_of_two": 20}
    manager["actions"] = [
        {
            "name": "envoy.overload_actions.reset_high_memory_stream",
            "triggers": [{"name": _MONITOR, "scaled": scaled}],
        }
    ]


def _watch_heap(manager: dict[str, Any], heap_bytes_max: int) -> None:
    config = {
        "@type": "type.googleapis.com/envoy.extensions.resource_monitors.fixed_heap.v3.FixedHeapConfig",
        "max_heap_size_bytes": heap_bytes_max,
    }
    manager.setdefault("resource_monitors", []).append({"name": _MONITOR, "typed_config": config})


def _from_share(name: str, share: float) -> dict[str, Any]:
    return {
        "name": f"envoy.{name}",
        "triggers": [{"name": _MONITOR, "threshold": {"value": share}}],
    }
