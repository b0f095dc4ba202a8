"""Tells the kernel which parts of LMDB's file a read will need. No stored byte is served from here."""
