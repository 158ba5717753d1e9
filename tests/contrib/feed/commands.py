"""A command that writes the models of the change feed's tests."""

from raftlog.commands.decorator import command
from tests.contrib.feed.models import Article


@command
def publish(*, title: str, views: int = 0) -> int:
    article, _ = Article.objects.get_or_create(title=title)
    article.views = views
    article.save()
    return article.pk


ARTICLE = "tests_feed_article"
