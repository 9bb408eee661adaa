"""Run the code blocks of the manual's pages."""
