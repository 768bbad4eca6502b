"""Takes snapshots on a schedule, and keeps them in a directory or in S3 (ADR 32)."""
