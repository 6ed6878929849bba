"""A FastAPI service that stores a document and its job in one transaction. See README.md for the commands."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from shampoo_queue import App
from shampoo_queue.sqlalchemy import metadata


class Base(DeclarativeBase):
    pass


class Document(Base):
    __tablename__ = "documents"

    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]
    words: Mapped[int | None]


class Upload(BaseModel):
    text: str


class Report(BaseModel):
    id: int
    words: int | None = None


@asynccontextmanager
async def lifespan(_api: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as connection:
        for tables in (Base.metadata, metadata):
            await connection.run_sync(tables.create_all)
    yield
    await engine.dispose()


engine = create_async_engine(f"sqlite+aiosqlite:///{os.environ.get('DATABASE', 'db.sqlite3')}")
sessions = async_sessionmaker(engine)
api = FastAPI(lifespan=lifespan)
app = App(outbox=engine)
app.worker.on_shutdown(engine.dispose)


@app.job
async def count_words(document_id: int) -> None:
    async with sessions.begin() as session:
        document = await session.get_one(Document, document_id)
        document.words = len(document.text.split())


@api.post("/reports", status_code=202)
async def create_report(upload: Upload) -> Report:
    async with sessions.begin() as session:
        document = Document(text=upload.text)
        session.add(document)
        await session.flush()
        # The job exists if and only if the document does, even if Redis is down or this process is killed.
        await count_words.options(session=session).aenqueue(document.id)
        return Report(id=document.id)


@api.get("/reports/{document_id}")
async def get_report(document_id: int) -> Report:
    async with sessions() as session:
        document = await session.get(Document, document_id)
    if document is None:
        raise HTTPException(404)
    return Report(id=document.id, words=document.words)
