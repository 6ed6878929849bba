"""A FastAPI service that accepts work at once and reports on it later. See README.md for the commands."""

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from shampoo_queue import App, JobNotFound

api = FastAPI()
app = App()


class Document(BaseModel):
    text: str


class Report(BaseModel):
    job_id: str
    status: str
    words: int | None = None


@app.job
def count_words(document: Document) -> int:
    return len(document.text.split())


@api.post("/reports", status_code=202)
async def create_report(document: Document) -> Report:
    job = await count_words.aenqueue(document)
    return Report(job_id=job.job_id, status="queued")


@api.get("/reports/{job_id}")
async def get_report(job_id: str) -> Report:
    job = count_words.handle(job_id)
    try:
        info = await job.ainfo()
    except JobNotFound:
        raise HTTPException(404) from None
    if info.kind != count_words.kind:  # the ID comes from the request, so it may name any job
        raise HTTPException(404)
    words = await job.aresult() if info.status == "completed" else None
    return Report(job_id=job_id, status=info.status, words=words)
