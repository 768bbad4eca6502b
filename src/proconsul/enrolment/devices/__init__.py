"""The devices that an entry declares for a site: who serves them, and how they are."""
