"""File utilities: atomic writes with fsync, checksummed headers, preallocation and fail-stop write errors."""
