"""The event publisher, and the subscriptions of client agents."""
