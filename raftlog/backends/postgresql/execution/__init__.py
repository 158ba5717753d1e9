"""Runs the statements that interceptor.py has routed, with one module for each way to run them."""
