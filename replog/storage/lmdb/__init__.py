"""Open LMDB files and check their pages for corruption."""
