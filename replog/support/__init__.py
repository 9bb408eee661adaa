"""Small utilities that several layers share. They import nothing else from replog."""
