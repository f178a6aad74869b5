"""The rows of the runs of a `Saga` with `db=`."""
