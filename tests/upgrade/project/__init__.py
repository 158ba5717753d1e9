"""The Django project that both builds run. It uses only what the released build documents."""
