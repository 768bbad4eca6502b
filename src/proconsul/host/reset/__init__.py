"""Takes this machine out of its datacenter, for `proconsul reset`. It deletes no data."""
