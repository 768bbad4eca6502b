"""The console: a page for browsers that uses only the HTTP API (docs/console.md, ADR 15)."""
