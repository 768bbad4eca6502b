"""The types that all diagnoses share: causes, findings and their order. There is no I/O here.

See docs/design/diagnosis.md.
"""
