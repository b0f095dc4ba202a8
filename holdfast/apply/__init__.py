"""Makes a cluster match a set-up file, through the public client. See docs/operate/apply.md."""
