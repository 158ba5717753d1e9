"""The private names of Django that only this part uses, and the attributes that it replaces."""
