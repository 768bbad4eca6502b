"""Network coordinates (`agent/structs/structs.go`, `serf/coordinate`)."""

from typing import Annotated

from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Tag
from proconsul.domain.options import QueryMeta, WriteRequest


class Coordinate(GoStruct, frozen=True, gc=False):
    """A Vivaldi coordinate. Vector, adjustment and height are in seconds."""

    vec: list[float] | None = None
    error: float = 0.0
    adjustment: float = 0.0
    height: float = 0.0


class NodeCoordinate(GoStruct, frozen=True, gc=False):
    """The coordinate of a node in a segment (Go's `structs.Coordinate`)."""

    node: str = ""
    segment: str = ""
    coord: Coordinate | None = None


class CoordinateUpdateRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    node: str = ""
    segment: str = ""
    coord: Coordinate | None = None


class IndexedCoordinates(QueryMeta, frozen=True, gc=False):
    coordinates: list[NodeCoordinate] | None = None


class DatacenterMap(GoStruct, frozen=True, gc=False):
    """The WAN coordinates of one datacenter's servers. The area is `wan`."""

    datacenter: str = ""
    area_id: str = "wan"
    coordinates: Annotated[list[NodeCoordinate] | None, Tag.NEVER_NULL] = None
