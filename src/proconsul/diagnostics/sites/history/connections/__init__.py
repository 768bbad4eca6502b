"""The servers' part of the record of connections through SSH entrances (docs/design/diagnosis.md)."""
