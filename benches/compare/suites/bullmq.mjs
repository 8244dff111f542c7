// Adds BullMQ jobs for a given time while a worker processes them.
// usage: node bullmq.mjs PORT SECONDS    Prints the number of jobs and the elapsed seconds as JSON.

import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const CONCURRENCY = 50;
const JOBS_IN_FLIGHT = 200;
const DATA = { to: ["a", "b"], body: "x".repeat(100) };

const [port, duration] = process.argv.slice(2).map(Number);
const connect = () => new Redis({ host: "127.0.0.1", port, maxRetriesPerRequest: null });
const queue = new Queue("mail", { connection: connect() });
const worker = new Worker("mail", async () => "sent", {
  connection: connect(),
  concurrency: CONCURRENCY,
  removeOnComplete: { count: 1000 },
});
for (const event of ["error", "failed"]) {
  worker.on(event, (...details) => {
    console.error(event, ...details);
    process.exit(1);
  });
}
await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

const start = performance.now();
const elapsed = () => (performance.now() - start) / 1000;
let added = 0;
let completed = 0;

function addJob() {
  added += 1;
  queue.add("send", DATA); // A rejection ends the process with an error.
}

worker.on("completed", () => {
  completed += 1;
  if (elapsed() < duration) {
    addJob();
  } else if (completed === added) {
    console.log(JSON.stringify({ jobs: completed, seconds: elapsed() }));
    process.exit(0);
  }
});
while (added < JOBS_IN_FLIGHT) addJob();
