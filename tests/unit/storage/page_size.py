"""The size of LMDB's pages, which LMDB takes from the system. Apple's ARM processors have pages of 16 KiB."""

import mmap

PAGE_BYTES = min(mmap.PAGESIZE, 32_768)
