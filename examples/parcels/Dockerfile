# Build from the repository's root, because Holdfast is installed from there.
FROM python:3.14-slim-bookworm
COPY . /src
RUN pip install -q --no-cache-dir -c /src/constraints.txt '/src[postgres,sqlalchemy]' alembic fastapi uvicorn
WORKDIR /src/examples
ENV PYTHONUNBUFFERED=1
USER nobody
