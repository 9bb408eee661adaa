"""Run the cluster simulator as ``python -m tests.simulator``."""

import sys

import cyclopts

from replog.cli.kit import new_app, run

from .command import sim


def build_app() -> cyclopts.App:
    app = new_app("python -m tests.simulator", sim.__doc__ or "")
    app.default(sim)
    return app


if __name__ == "__main__":
    sys.exit(run(build_app(), sys.argv[1:]))
