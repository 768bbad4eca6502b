"""Errors in the configuration. Each names the key, where it was set, and what to do."""

from proconsul.util.errors import ConfigError


class SettingError(ConfigError):
    """One wrong setting.

    `key` is its dotted path ("connect.enabled"). `source` is the file or flag that set it, or "" if it was
    not set. `remedy` says what to do.
    """

    def __init__(self, message: str, *, key: str = "", source: str = "", remedy: str = "") -> None:
        self.message = message
        self.key = key
        self.source = source
        self.remedy = remedy
        where = " in ".join(part for part in (f"key {key!r}" if key else "", source) if part)
        text = f"{message} ({where})" if where else message
        super().__init__(f"{text}. {remedy}" if remedy else text)

    def with_others(self, others: list[SettingError]) -> SettingError:
        """Returns an error that also shows these, one on each further line."""
        remedy = "\n".join([self.remedy, *map(str, others)])
        return SettingError(self.message, key=self.key, source=self.source, remedy=remedy)


class MissingAddressError(SettingError):
    """A setting needs an address that this machine lacks. The network may not be up yet."""
