"""The types that all diagnoses share: causes, findings and their order (ADR 57). There is no I/O here."""
