"""The search for failures: draws cases, runs many, makes what fails smaller, and keeps it as a file."""
