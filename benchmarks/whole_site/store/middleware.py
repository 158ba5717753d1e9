"""Shows the worker each attempt at a request, including those that the retry middleware hides."""


class CountingMiddleware:
    attempts = 0
    raised: list[Exception] = []

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        CountingMiddleware.attempts += 1
        return self.get_response(request)

    def process_exception(self, request, exception):
        CountingMiddleware.raised.append(exception)
