"""The recipes' tables and commands, which run inside ``apply``. Their results change only under a new cluster version.

``kv``, ``locks`` and ``queue`` are the recipes. The queue includes ``schedules`` and ``idle_workers``.
``isolation`` keeps a failure in the application's code from stopping a recipe.
"""
