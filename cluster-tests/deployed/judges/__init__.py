"""The judges. They read a history, and know nothing of processes or the network."""
