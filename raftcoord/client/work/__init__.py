"""What the workers of sagas and of pollers share."""
