"""Changes of this machine as values, and the executor that applies them (docs/design/certificates.md)."""
