"""Runs the migrations on the service's database."""

from alembic import context
from parcels import settings
from parcels.models import Base
from sqlalchemy import NullPool, create_engine

with create_engine(settings.DATABASE_URL, poolclass=NullPool).connect() as connection:
    context.configure(connection=connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()
