"""A reference to an object that is created after its users, because it needs them too."""


class Late[T]:
    """Is bound exactly once, before its first use. Anything else is a bug, and raises `RuntimeError`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._value: T | None = None

    def bind(self, value: T) -> None:
        if self._value is not None:
            raise RuntimeError(f"{self._name} was bound twice")
        self._value = value

    def get(self) -> T:
        if self._value is None:
            raise RuntimeError(f"{self._name} was used before it was bound")
        return self._value
