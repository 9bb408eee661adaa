"""Views and utilities that several commands share."""
