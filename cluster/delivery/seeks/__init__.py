"""Plans and previews seeks and their undos, from stored rows."""
