"""The base of settings, which keeps secrets out of logs and error messages."""

from typing import ClassVar, override

from msgspec import Struct


class Section(Struct, frozen=True):
    """A group of settings. `repr` leaves out the fields in `hidden`: secrets, and long lists."""

    hidden: ClassVar[frozenset[str]] = frozenset()

    @override
    def __repr__(self) -> str:
        shown = [name for name in self.__struct_fields__ if name not in self.hidden]
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in shown)
        return f"{type(self).__name__}({values})"
