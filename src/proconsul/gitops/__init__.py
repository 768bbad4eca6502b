"""`config export`, `config diff` and `config apply`: a directory of config entries (ADR 85)."""
