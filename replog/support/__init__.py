"""Small utilities that several layers share. They import only ``errors`` from replog."""
