"""The parts of scripts/compat/lost-host."""
