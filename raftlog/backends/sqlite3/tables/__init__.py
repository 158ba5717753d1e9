"""What capture and apply both do with tables: check their foreign keys, and read and set their counters."""
