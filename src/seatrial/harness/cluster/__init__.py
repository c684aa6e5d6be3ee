"""The cluster interface that all environments share."""
