"""Deploys: which code and versions are in force, and whether this node's code fits them."""
