"""Where and how Envoy logs connections and requests (`agent/structs/connect_proxy_config.go`)."""

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Tag
from proconsul.util.goquote import go_quote

FORMAT_CHARS_MAX = 8192
"""Every filter chain of every proxy repeats the format."""


class AccessLogs(GoStruct, frozen=True, gc=False):
    """`type` is `stdout` (the default), `stderr` or `file`."""

    FIELD_TAGS = Tag.OMIT_EMPTY | Tag.SNAKE_CASE

    enabled: bool = False
    disable_listener_logs: bool = False
    type: str = ""
    path: str = ""
    json_format: str = msgspec.field(default="", name="JSONFormat")
    text_format: str = ""

    def problems(self) -> Iterator[str]:
        if self.type not in ("", "stdout", "stderr", "file"):
            yield f"invalid access log type: {go_quote(self.type)}, use stdout, stderr or file"
        if self.type == "file" and not self.path:
            yield "path must be specified when using file type access logs"
        if self.type != "file" and self.path:
            yield "path is only valid for file type access logs"
        if self.json_format and self.text_format:
            yield "cannot specify both access log JSONFormat and TextFormat"
        if len(self.path + self.json_format + self.text_format) > FORMAT_CHARS_MAX:
            yield f"the path and the format of access logs may have {FORMAT_CHARS_MAX} characters together"
        elif self.json_format:
            try:
                msgspec.json.decode(self.json_format, type=dict[str, Any])
            except (msgspec.DecodeError, ValueError, RecursionError) as error:
                yield f"invalid access log json for JSON format: {error}"

    def completed_by(self, defaults: AccessLogs) -> AccessLogs:
        """Takes the destination and the format as a whole, so that two valid settings give a valid one."""
        sink = self if self.type else defaults
        return replace(
            self if self.json_format or self.text_format else defaults,
            enabled=self.enabled or defaults.enabled,
            disable_listener_logs=self.disable_listener_logs or defaults.disable_listener_logs,
            type=sink.type,
            path=sink.path,
        )
