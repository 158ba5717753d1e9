# One node of the demo site. Build it from the repository's root, as compose.yaml does.
FROM python:3.15-slim

WORKDIR /app
COPY pyproject.toml README.md LICENSE ./
COPY raftlog raftlog
RUN pip install --no-cache-dir . && rm -r raftlog build raftlog.egg-info
COPY manage.py ./
COPY demo_site demo_site

RUN useradd --system demo && install -d -o demo /data
USER demo
VOLUME /data
ENV RAFTLOG_DATA_DIR=/data/raft RAFTLOG_SQLITE_FILE=/data/db.sqlite3 RAFTLOG_BIND=0.0.0.0:8000
EXPOSE 8000

HEALTHCHECK --interval=5s --start-period=60s \
    CMD ["python", "-c", "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/raft/readyz')"]
ENTRYPOINT ["python", "manage.py"]
CMD ["raft", "run"]
