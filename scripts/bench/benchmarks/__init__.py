"""Each module is a subcommand, with `OPTIONS` and their defaults, and `main`; its docstring is the help."""
