"""The planners of earlier releases. Their plans never change, because stored trials depend on them."""
