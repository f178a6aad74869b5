"""What several commands use: options, output, errors, and lists under access rules."""
