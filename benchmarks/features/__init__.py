"""Times features at a usual size and at ten times that, beside the stock backend. This package is also their app."""
