"""The console: a page for browsers that uses only the HTTP API (docs/how-to/console.md)."""
