"""Modules that the Python scripts share."""
