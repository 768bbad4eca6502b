"""`audit`: where the audit log is written. The settings are those of Consul Enterprise."""

import os
import re
from collections.abc import Mapping
from copy import replace
from typing import Any

from proconsul.config.errors import SettingError
from proconsul.config.merge import Merged
from proconsul.settings.telemetry import AuditSection, AuditSink
lazy from proconsul.telemetry.logs import FILE_AGE_S

_MODE = re.compile(r"0*[67][0-7]{2}")
"""The owner must be able to open the file again."""


def build(audit: AuditSection, merged: Merged, warnings: list[str]) -> AuditSection:
    """Returns the settings, without sinks if the audit log is off. Raises `SettingError`."""
    given = merged.get("audit.sink", {})
    if not audit.enabled:
        if given and not merged.origin("audit.enabled"):
            warnings.append("audit.sink has no effect without audit.enabled = true")
        return AuditSection()
    if not given:
        raise merged.error(
            "audit.enabled",
            "audit.enabled needs a sink",
            'Add to audit: sink "file" { path = "/var/log/proconsul/audit.json" }',
        )
    sinks = tuple(_sink(merged, name, values) for name, values in given.items())
    paths = [merged.get("log_file", ""), *(sink.path for sink in sinks)]
    if len(set(map(os.path.abspath, paths))) < len(paths):
        raise merged.error(
            "audit.sink",
            "a sink of audit has the same path as another one, or as log_file",
            "Give each a file of its own",
        )
    return replace(audit, sinks=sinks)


def _sink(merged: Merged, name: str, values: Mapping[str, Any]) -> AuditSink:
    def error(key: str, problem: str, remedy: str) -> SettingError:
        return merged.error("audit.sink", f'audit.sink "{name}": {key} {problem}', remedy)

    default = AuditSink()
    for key in ("type", "format", "delivery_guarantee"):
        only = getattr(default, key)
        if (values.get(key) or only) != only:
            raise error(key, f'"{values[key]}" does not exist', f'Set it to "{only}"')
    path = values.get("path", "")
    mode = values.get("mode") or f"{default.mode:o}"
    if os.path.basename(path) in ("", ".", "..") or "\0" in path:
        raise error("path", "must name a file", 'Write it as "/var/log/proconsul/audit.json"')
    if not _MODE.fullmatch(mode):
        raise error("mode", "must be octal and let the owner read and write", 'Write it as "0640"')
    for key, least in (("rotate_bytes", 0), ("rotate_duration", 0), ("rotate_max_files", -1)):
        if values.get(key, 0) < least:
            raise error(key, f"must be at least {least}", "Correct or remove it")
    size = values.get("rotate_bytes", 0)
    age_s = values.get("rotate_duration") or (0.0 if size else FILE_AGE_S)
    return AuditSink(
        name=name,
        path=path,
        mode=int(mode, 8),
        rotate_bytes=size,
        rotate_duration_s=age_s,
        rotate_max_files=values.get("rotate_max_files", 0),
    )
