"""Writers of streams."""
