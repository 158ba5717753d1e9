from mysite.celery import app

from wallet import commands


@app.task
def book(owner, amount):
    return commands.book.propose(owner, amount)


@app.task
def share(owner, people):
    return commands.share.propose(owner, people)
