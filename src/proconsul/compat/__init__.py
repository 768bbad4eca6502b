"""Names the differences between releases of Consul and proconsul (docs/design/compatibility.md)."""
