"""Takes requests to erase keys, and carries them out."""
