"""The test of the deployed cluster. README.md in this folder maps its modules."""
