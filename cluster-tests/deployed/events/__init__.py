"""The events of a run: faults, deployments and the changes of operators."""
