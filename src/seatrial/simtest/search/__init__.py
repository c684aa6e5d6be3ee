"""The search for failures: generate cases, run them in parallel, shrink the failing ones and save them."""
