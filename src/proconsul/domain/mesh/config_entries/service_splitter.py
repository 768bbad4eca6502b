"""The config entry `service-splitter` (`agent/structs/config_entry_discoverychain.go`)."""

import math
import struct
from collections.abc import Iterator
from copy import replace
from typing import Annotated, Self, override

from msgspec import UNSET, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.fields import Later, Tag, ToJson
from proconsul.domain.golang.json import number
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.headers import HeaderChanges
from proconsul.util.goquote import go_quote as quote

SERVICE_SPLITTER = "service-splitter"
_SCALED_WEIGHT_MAX = 100 * 100
_WEIGHT_HUGE = 1e30

type Weight = Annotated[float, ToJson(lambda weight: number(round(float(weight), 2)))]
"""A percentage. JSON rounds it, because Consul's servers send a float32."""


class ServiceSplit(HeaderChanges, frozen=True, gc=False):
    """A part of the requests. `weight` is in percent, in steps of 0.01. In Go, it is a float32."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    weight: Annotated[Weight, Tag.KEEP_EMPTY] = 0.0
    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    partition: Later[str] = UNSET
    """It can only be `default`, which has no effect, so a server that lacks the field may drop it."""


class ServiceSplitterConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`service-splitter`: divides the requests. The sum of all weights is 100."""

    KIND = SERVICE_SPLITTER
    NEEDS = Capability.NONE

    splits: Annotated[list[ServiceSplit] | None, Tag.KEEP_EMPTY] = None

    @override
    def normalize(self) -> Self:
        splits = self.splits and [
            replace(split, weight=normal_weight(split.weight)) for split in self.splits
        ]
        return structs.replace(super().normalize(), splits=splits)

    @override
    def problems(self) -> Iterator[str]:
        if not self.name:
            yield "Name is required"
        if not self.splits:
            yield "no splits configured"
        yield from super().problems()
        seen = set()
        total = 0
        for at, split in enumerate(self.splits or ()):
            yield from split.header_problems(f"Splits[{at}]")
            key = (split.service or self.name, split.service_subset, split.namespace)
            if key in seen:
                service, subset, namespace = map(quote, key)
                yield (
                    "split destination occurs more than once: "
                    f"service={service}, subset={subset}, namespace={namespace}"
                )
            seen.add(key)
            total += scaled_weight(split.weight)
        if total != _SCALED_WEIGHT_MAX:
            yield f"the sum of all split weights must be 100, not {float32(total / 100):f}"

    @override
    def related_services(self) -> set[str]:
        return {split.service for split in self.splits or ()} - {"", self.name}

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        for target in self.splits or ():
            yield "Service", target.service
            yield "Namespace", target.namespace


def normal_weight(weight: float) -> float:
    """Rounds a weight to 0.01 percent."""
    return scaled_weight(weight) / 100


def scaled_weight(weight: float) -> int:
    """Returns hundredths of a percent. Halves are rounded away from zero, as in Go's `math.Round`."""
    scaled = float32(float32(weight) * 100)
    return int(math.copysign(math.floor(abs(scaled) + 0.5), scaled))


def float32(value: float) -> float:
    """Converts to Go's float32. Values outside of its range stay above 100 and are therefore invalid."""
    try:
        (found,) = struct.unpack("<f", struct.pack("<f", value))
    except OverflowError:
        return math.copysign(_WEIGHT_HUGE, value)
    return float(found) if math.isfinite(found) else _WEIGHT_HUGE
