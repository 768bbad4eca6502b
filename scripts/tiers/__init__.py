"""Runs the tests of `make test`, `make ci` and `make test-all` (ADR 100)."""
