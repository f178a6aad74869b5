"""A `Saga` whose functions have `db=`."""
