"""Deploys: change the versions in force, and replace a state that the code cannot use (sans-IO)."""
