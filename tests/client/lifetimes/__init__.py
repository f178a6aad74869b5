"""Each long-lived object of the clients, under each event that can befall it."""
