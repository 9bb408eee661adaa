"""Safe deploys: which code and versions are in force, and which of their results are verified."""
