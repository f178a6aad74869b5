"""The model of each resource, and beside it the rules that a model cannot state."""
