"""An app with the commands and tasks of the case `batteries`, and a module with the measurements of each battery."""
