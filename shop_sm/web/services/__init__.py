"""Payments, authentication, the event feed and webhooks."""
