"""Results of a run, and their output as tables, plots and manual pages."""
