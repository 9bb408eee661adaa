"""Adapters for the third-party systems that replog is compared with, installed from Debian and PyPI."""
