// BullMQ producer, or a worker when the argument is `work`. common.py describes the protocol.
const fs = require('fs')
const { setTimeout: sleep } = require('timers/promises')
const { Queue, Worker } = require('bullmq')

const PAYLOAD_BYTES = 100
const BULK_SIZE = 500
const JOB_MS = 1000 * Number(process.env.BENCH_JOB_SECONDS ?? 0)
const url = new URL(process.env.BENCH_URL)
const connection = { host: url.hostname, port: Number(url.port), maxRetriesPerRequest: null }
const opts = process.env.BENCH_KEEP_FINISHED ? {} : { removeOnComplete: true }

const now = () => Number(process.hrtime.bigint()) / 1e9
const buildPayload = () => String(now()).padEnd(PAYLOAD_BYTES)

function report(name, value) {
  const path = `${process.env.BENCH_OUTPUT}/${name}`
  fs.writeFileSync(`${path}.tmp`, JSON.stringify(value))
  fs.renameSync(`${path}.tmp`, path)
}

function work(expectedJobs) {
  const samples = []
  const handle = async (job) => {
    samples.push([Number(job.data), now()])
    if (samples.length === 1) report('first-job', true)
    if (samples.length === expectedJobs) report('samples', samples)
    if (JOB_MS) await sleep(JOB_MS)
  }
  new Worker('bench', handle, { connection, concurrency: 200 })
}

async function produce(mode, jobs) {
  const queue = new Queue('bench', { connection })
  await queue.waitUntilReady()
  const startedAt = now()
  if (mode === 'bulk') {
    for (let created = 0; created < jobs; created += BULK_SIZE) {
      const job = { name: 'noop', data: buildPayload(), opts }
      await queue.addBulk(Array(Math.min(BULK_SIZE, jobs - created)).fill(job))
    }
  } else {
    for (let created = 0; created < jobs; created++) {
      if (mode === 'spaced') await sleep(20 + 40 * Math.random())
      await queue.add('noop', buildPayload(), opts)
    }
  }
  report('seconds', now() - startedAt)
  await queue.close()
}

const [mode, jobs] = process.argv.slice(2)
if (mode === 'work') work(Number(process.env.BENCH_JOBS))
else produce(mode, Number(jobs))
