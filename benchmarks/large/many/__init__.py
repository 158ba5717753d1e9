"""An app with as many models as LARGE_MODELS says, and without migrations."""
